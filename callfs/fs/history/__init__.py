"""
The history of deleted and overwritten content; see :mod:`callfs.metadata.history` for how it is stored.

- ``service``: lists, downloads, restores and purges items
- ``items``: finds the items that a principal may see
- ``cursors``: encrypts positions in the history
- ``rollback``: returns a directory to an earlier time
- ``expiry``: the job that purges expired items
- ``held_retention``: protects firm retention while the time is in doubt
- ``early_purge``: the service that purges history before it expires if space is short
- ``disk_purge``, ``store_purge``, ``quota_purge``: its rules for a disk, the metadata store and quotas
- ``candidates``: finds the files for them
- ``evacuation``: moves them to other nodes instead, if possible
- ``collector``: first deletes what cannot be restored anyway
- ``pacing``: makes background purges give way to writes
- ``purge_pause``: pauses the early purge while it frees no space
- ``space_requests``: lets a write wait for the early purge
"""
