"""
The wrapper that encrypts the blobs of the local disk or the bucket; see :mod:`callfs.encryption`.

Above the wrapper, all bytes, sizes and digests are those of the plaintext. Each node encrypts its own copies and
shards, so peers exchange plaintext. An encrypted blob authenticates every chunk, and therefore has no sidecar.

- ``backend``: the wrapper, which passes blobs without a key number through
- ``upload``: encrypts a staged blob in a thread
- ``reader``: decrypts ranges
- ``partial_uploads``: a second wrapper, for resumable uploads
"""
