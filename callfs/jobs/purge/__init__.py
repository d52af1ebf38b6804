"""
The early purge, which destroys the history that gives way before it expires, if space is short.

- ``early_purge``: the service
- ``disk_purge``, ``store_purge``, ``quota_purge``: its rules for a disk, the metadata store and quotas
- ``child_purge``: its rule for the subdirectories that have a child quota
- ``trace_purge``: merges the traces of moves and purges that take too much space
- ``candidates``: finds the files for them
- ``rules``: tells which of them give way
- ``bursts``: finds the versions that go first
- ``history_pools``: finds the part of the history that a quota applies to
- ``evacuation``: moves those files to other nodes instead, if possible
- ``early_tiering``: moves files to the bucket before any of that is needed, if the node is configured to
- ``collector``: first deletes what cannot be restored anyway
- ``pacing``: makes background purges give way to writes
- ``purge_pause``: pauses the early purge while it frees no space
- ``space_requests``: lets a write wait for the early purge
- ``held_retention``: protects firm retention while the time is in doubt
"""
