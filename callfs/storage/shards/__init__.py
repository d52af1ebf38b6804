"""
Erasure-coded content on a cluster. Each shard is a blob, and the chunk checksums are in the metadata store.

- ``content``: opens and writes erasure-coded content
- ``upload``: encodes a body, and sends all shards in parallel
- ``staged_shards``: shards that are being written
- ``shard_storage``: accesses shards on this node and its peers
- ``labels``: labels published shards, so that a salvage can reassemble their files
- ``rebuild``: rebuilds missing shards
"""
