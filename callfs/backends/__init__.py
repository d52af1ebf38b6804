"""
Content storage backends. A backend stores immutable blobs by ID and never sees a user's path.

The metadata store, each data directory and each bucket prefix carry the same random *store identity*. The daemon
refuses to start if they differ, so an empty or foreign database never causes blobs to be treated as orphans.

====================  ==========================================================
``interfaces.py``     The interfaces that backends implement
``instrumented.py``   A proxy that counts and times backend operations
``labels.py``         The label of a shard, and the interface that stores it
``blob_batch.py``     The format in which several small blobs go to a peer
``sidecars.py``       The checksums of the chunks of a blob
``shared_digest.py``  One SHA-256 for all copies of a write
``crc_hasher.py``     The digest of a part that needs no SHA-256
``whole_blobs.py``    Stores a small blob in one call
``encrypted/``        A wrapper that encrypts the blobs of another backend
``read_cache/``       A wrapper that keeps blocks of the bucket on a local disk
``localfs/``          Blobs on the local disk
``s3/``               Blobs in an S3 bucket
``peer/``             Blobs on another node's disk
====================  ==========================================================
"""
