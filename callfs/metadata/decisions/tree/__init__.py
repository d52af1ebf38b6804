"""
Decisions that change the directory tree: create, remove, move, attributes and WebDAV locks.

- ``create``, ``remove``, ``rename``: create, remove and move files and directories
- ``lookup``: resolves paths and creates missing parent directories
- ``preconditions``: evaluates preconditions such as ``If-Match``
- ``foreign_entries``: the counts that show whether a whole tree has one owner
- ``write_locks``, ``properties``: WebDAV locks and properties
- ``unfinished_copies``: tracks directory copies in progress
"""
