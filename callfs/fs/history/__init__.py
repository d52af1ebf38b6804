"""
The history of deleted and overwritten content; see :mod:`callfs.metadata.history` for how it is stored.

:mod:`callfs.fs.history_items` finds the items that a principal may see. The jobs in :mod:`callfs.jobs` purge them.

- ``service``: lists, downloads, restores and purges items
- ``cursors``: encrypts positions in the history
- ``rollback``: returns a directory to an earlier time
"""
