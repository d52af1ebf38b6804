"""
The rules that all changes to the directory tree share, and the decisions for its bookkeeping.

- ``lookup``: resolves paths and creates missing parent directories
- ``preconditions``: evaluates preconditions such as ``If-Match``
- ``deliveries``: accepts ``append`` for the further requests of an upload
- ``quotas``: refuses growth beyond a quota
- ``charges``: charges content to the user who moves it away from its writers
- ``publishing``: who may make something public
- ``changes``: the feed entries for a change
- ``foreign_entries``: the counts that show whether a whole tree has one owner
- ``leases``: the locks of the REST API, on which other changes can depend
- ``write_locks``, ``lock_records``, ``properties``: WebDAV locks, their storage, and properties
- ``replaced``: when the blobs of replaced content may be deleted
- ``purge``: deletes the contents of removed trees
- ``unfinished_copies``: tracks directory copies in progress
"""
