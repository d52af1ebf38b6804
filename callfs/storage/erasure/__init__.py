"""
Erasure coding: content is stored as k data shards and m parity shards, any k of which can reconstruct it.

- ``stripes``: the division of content into stripes and chunks, and the chunk checksums
- ``codec``: encoding and decoding; the only module that uses zfec
- ``isal``: the optional library that accelerates the codec
- ``interfaces``: the services that this package needs from :mod:`callfs.storage.shards`
- ``shard_source``: reads one shard and tracks its health
- ``stripe_reader``: fetches the chunks of a stripe, falling back to parity if data is missing
- ``reader``: reads content from any k of its shards
"""
