"""
``callfs backup`` and ``callfs restore``.

- ``backup``: creates a backup while the daemon is running
- ``restore``: restores a backup
- ``verify``: checks existing backups
- ``inventory``: lists and counts the files of a backup
- ``durability``: flushes a tree of new files to disk
- ``generation``: the on-disk layout of one backup
- ``stale_wal``: moves aside the write-ahead log of a lost SQLite database
- ``blob_tree``: a directory of hard-linked or copied blobs
"""
