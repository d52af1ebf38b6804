"""
Code shared by the SQLite and PostgreSQL stores.

- ``statements``: queries, updates, and the invariants that ``fsck`` checks
- ``rows``: conversion between rows and frozen values
- ``walk``: traversal of the directory tree in path order
- ``pages``: paged reads of the queues for an export
"""
