"""
The history of deleted and overwritten content; see :mod:`callfs.metadata.history` for how it is stored.

- ``service``: lists, downloads, restores and purges items
- ``items``: finds the items that a principal may see
- ``cursors``: encrypts positions in the history
- ``rollback``: returns a directory to an earlier time
- ``expiry``: the job that purges expired items
"""
