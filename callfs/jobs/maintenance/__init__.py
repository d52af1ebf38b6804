"""
Cleanup jobs and the consistency check.

- ``janitor``: schedules the cleanup jobs, and removes the remains of interrupted copies
- ``expiry``: purges expired history
- ``former_keys``: deletes the labels of ended keys
- ``lineages``: deletes the records by which the history followed files
- ``upload_results``: deletes the results of finished shared uploads
- ``short_lived``: deletes expired reservations of names, and the records of failed replacements
- ``garbage``: deletes the blobs in the garbage queue
- ``orphans``: finds and quarantines orphaned blobs
- ``bucket_sweep``, ``bucket_ranges``: do so for the bucket, with stored state and in ranges of IDs
- ``statistics``: counts the store for the metrics
- ``fsck``: the consistency check
- ``fsck_repair``: repairs the problems that the consistency check finds
- ``fsck_hold``: keeps the unreferenced blobs that predate a restore or a salvage
- ``blob_inventory``: compares the referenced blobs with a backend's listing
"""
