"""
Redundancy: detecting damage, and moving content until each file meets its goal.

A piece that is marked as damaged is kept until it has been replaced or is no longer needed, because its other
chunks may be intact. After a start, a node's content counts toward the status only when the scrubber has compared
its disk with the metadata. The status is also incomplete while a walk is updating goals.

- ``reconciler``: the background job that plans and executes changes of layout
- ``backoff``: the reconciler's memory of failures
- ``lost_nodes``: decides when a node's pieces are replaced
- ``rebalancing``: moves pieces off an overfull disk
- ``walker``: brings goals up to date after a policy change, and for tiering
- ``scrubber``: the background job that detects damage
- ``scrub_schedule``: its schedule and position
- ``inline_scrub``: its verification of inline content
- ``hashing``: its computation of the SHA-256 of multipart uploads
- ``inventory``: finds the blobs that are missing from a disk. ``bucket_inventory`` does so for the bucket
- ``lost_files``: lists, heals and removes lost files for ``callfs repair``
- ``drain``: empties a node before it is decommissioned
- ``scans``: checks all files for missing replicas and shards at an administrator's request
- ``status``: assesses the cluster, and lists the deficient files
- ``description``: the JSON form of the status
- ``monitor``: the background job that exports the status as metrics
- ``safe_stop``: decides whether a node can be stopped
"""
