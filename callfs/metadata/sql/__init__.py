"""
Code shared by the SQLite and PostgreSQL stores.

- ``statements``: queries, updates, and the invariants that ``fsck`` checks
- ``indexes``: the optional indexes for lists
- ``rows``: conversion between rows and frozen values
- ``walk``: traversal of the directory tree in path order
- ``search``: a traversal that reads only the names of entries that do not match
- ``pages``: paged reads of the queues for an export
"""
