"""
Cleanup jobs, the heartbeat and the consistency check.

- ``janitor``: schedules the cleanup jobs
- ``garbage``: deletes the blobs in the garbage queue
- ``abandoned_copies``: removes the remains of copies whose node has died
- ``orphans``: finds and quarantines orphaned blobs
- ``backup_lease``: pauses garbage collection during a cluster backup
- ``clock``: judges whether the system clock can be trusted
- ``leases``: the leases of all background jobs
- ``heartbeat``: registers the node so that its peers can find it
- ``fsck``: the consistency check
- ``fsck_repair``: repairs the problems that the consistency check finds
- ``sidecar_census``: counts the blobs that have no checksums
- ``blob_inventory``: compares the referenced blobs with a backend's listing
"""
