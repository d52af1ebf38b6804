"""
The restore of a whole node from a backup.

- ``target``: the data directory that a backup is restored to
- ``cluster_content``: produces copies and shards from the content of a backup
"""
