"""
Background jobs and repairs.

- ``janitor``: schedules the cleanup jobs
- ``garbage``: deletes the blobs in the garbage queue
- ``abandoned_copies``: removes the remains of copies whose node has died
- ``orphans``: finds and quarantines orphaned blobs
- ``replication``: creates replicas
- ``repair``: rebuilds shards
- ``shard_monitor``, ``scrub``: detect lost shards and on-disk corruption
- ``bucket_scan``: detects lost shards in S3
- ``shard_scan``: checks erasure-coded files at an administrator's request
- ``heartbeat``: registers the node so that its peers can find it
- ``drain``: empties a node before it is decommissioned
- ``fsck``: the consistency check
- ``fsck_repair``: repairs the problems that the consistency check finds
- ``sidecar_census``: counts the blobs that have no checksums
- ``blob_inventory``: compares the referenced blobs with a backend's listing
"""
