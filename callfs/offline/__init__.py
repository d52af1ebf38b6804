"""
Backup, restore, export and salvage. They read metadata and content directly, and need no daemon.

- ``catalog``: the files of a metadata store or of a backup
- ``content``: produces verified content from copies, shards and inline data
- ``tree_writer``: writes a catalog as ordinary files
- ``generation``: the on-disk layout of one backup
- ``lineage``, ``claims``: the installation that a restore creates, and its right to the backups
- ``continuity``: decides whether a store has diverged from its backups
- ``lines``: decides what each copy of a store may expire, and which copy a restore uses
- ``source``: the newest backups at the source of a restore
- ``choice``: selects the backup to restore from a directory
- ``blob_tree``: a directory of hard-linked or copied blobs
- ``keys``: confirms a command's encryption keys
- ``durability``: flushes a tree of new files to disk
- ``store_files``: the local files of a SQLite or Raft store
- ``new_store``: fills an empty metadata store
- ``saved_metadata``: the copy of an SQLite store with which an upgrade can be undone
- ``saved_secrets``: the secrets that a backup carries
- ``reporting``: how an operation reports its results
- ``backup``, ``restore``, ``salvage``: the operations
"""
