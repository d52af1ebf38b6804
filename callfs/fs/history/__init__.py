"""
The history of deleted and overwritten content; see :mod:`callfs.metadata.history` for how it is stored.

- ``service``: lists, downloads, restores and purges items
- ``items``: finds the items that a principal may see
- ``cursors``: encrypts positions in the history
- ``rollback``: returns a directory to an earlier time
- ``expiry``: the job that purges expired items
- ``early_purge``: purges history before it expires if a disk or the metadata store is short of space
- ``quota_purge``: does the same for users who exceed their quota
- ``candidates``: finds the files for both
- ``purge_pause``: pauses the early purge while it frees no space
- ``space_requests``: lets a write wait for the early purge
"""
