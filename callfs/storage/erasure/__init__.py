"""
Erasure coding: content is stored as k data shards and m parity shards, any k of which can reconstruct it.

- ``stripes``: the division of content into stripes and chunks, and the chunk checksums
- ``codec``: encoding and decoding; the only module that uses zfec
- ``isal``: the optional library that accelerates the codec
- ``placement``: the assignment of shards to nodes, and the number of node failures tolerated
- ``interfaces``: the services that this package needs from the file system layer
- ``content``: reads and writes erasure-coded content for the file system layer
- ``shard_storage``: accesses shards on this node and its peers
- ``staged_shards``: shards that are being written
- ``upload``: writes content as shards
- ``shard_source``: reads one shard and tracks its health
- ``stripe_reader``: fetches the chunks of a stripe, falling back to parity if data is missing
- ``reader``: reads content from any k of its shards
- ``damage_reports``: deduplicates reports of damaged copies and shards
- ``labels``: labels published shards
- ``rebuild``: rebuilds missing shards
"""
