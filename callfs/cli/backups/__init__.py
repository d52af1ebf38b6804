"""
``callfs backup`` and ``callfs restore``.

- ``backup``: creates a backup while the daemon is running
- ``cluster``: creates a backup of all nodes
- ``unfinished``: the directory in which a backup is assembled
- ``restore``: restores a backup
- ``cluster_restore``: restores one node from a cluster backup
- ``cluster_content``: produces copies and shards from the content of a cluster backup
- ``target``: the data directory that a backup is restored to
- ``verify``: checks existing backups
- ``inventory``: lists and counts the files of a backup
- ``durability``: flushes a tree of new files to disk
- ``generation``: the on-disk layout of one backup
- ``stale_wal``: moves aside the write-ahead log of a lost SQLite database
- ``blob_tree``: a directory of hard-linked or copied blobs
"""
