"""
The restore of a whole node from a backup.

- ``node``, ``cluster``: the restore from each kind of backup, with their shared steps in ``base``
- ``placement``: rewrites the metadata for fewer nodes, nodes without disks or a lost bucket
- ``target``, ``bucket``: the data directory and the bucket that a backup is restored to
- ``cluster_content``: produces copies and shards from the content of a backup
"""
