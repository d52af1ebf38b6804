"""
Decisions that change the directory tree: create, remove, move, attributes and WebDAV locks.

- ``create``, ``remove``, ``rename``: create, remove and move files and directories
- ``grants``: changes a directory's grants
- ``quotas``: refuses growth beyond a quota
- ``purge``: deletes the contents of removed trees
- ``changes``: the feed entries for these decisions
- ``succession``: passes a file's links to the file that replaces it
- ``lookup``: resolves paths and creates missing parent directories
- ``preconditions``: evaluates preconditions such as ``If-Match``
- ``foreign_entries``: the counts that show whether a whole tree has one owner
- ``write_locks``, ``lock_records``, ``properties``: WebDAV locks, their storage, and properties
- ``unfinished_copies``: tracks directory copies in progress
"""
