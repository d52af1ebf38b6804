"""
The one assessment behind ``callfs status``, ``doctor``, ``redundancy status``, the console and the alerts.

The overall verdict is the worst of the findings. A check that fails or times out yields ``unknown``, so missing
knowledge is never reported as safe. The main process assesses redundancy and asks each peer to check itself. While
the daemon is down, the commands run the checks of the machine in their own process.

- ``stored_backups``: the backups that diskless nodes have made
- ``second_copy``: the record that a backup has met another copy of the store
- ``last_backup``: the record that a verified backup leaves on its node
- ``backup_presence``: checks that the recorded backups still exist
- ``backups``: the age of the last backup of the whole store
- ``coverage``: what the newest backup cannot restore
- ``backup_node``: remembers which node backs up the cluster
- ``bucket_hold``: keeps the objects that the newest backup refers to
- ``planned``: the findings that need no action because they follow from a planned change
- ``failed_backup``: the finding of a backup job that has just failed
- ``arrays``: the state of btrfs, md and ZFS arrays
- ``acme``: the state of automatic HTTPS
- ``machine``: checks of a node's directories, certificates and limits
- ``fallbacks``: the optimizations and protections that the daemon runs without
- ``sandbox_probe``: its child process, which tries the system calls in the daemon's sandbox
- ``printed_secrets``: the secrets that were copied from the printed example
- ``conversion``: notices an interrupted conversion to a cluster
- ``rejected_members``: the Raft members whose disk was replaced or rolled back
- ``encryption``: the check of the key file
- ``store``: checks that read the metadata store
- ``eviction``: the check of Redis's eviction policy
- ``early_purges``: the history that was recently purged early
- ``refusals``: the writes that were refused to protect history
- ``refused_changes``: the changes that an upgrade has refused
- ``overload``: the alarms about lasting queues and repeated refusals of requests
- ``acknowledgments``: ends the alarms about past events
- ``sync_targets``: the lag of the directories that ``callfs sync --watch`` keeps up to date
- ``webhooks``: the webhooks that do not deliver
- ``redundancy``: the findings of a redundancy assessment
- ``file_names``: names the files that are lost or unreadable
- ``inspector``: runs all checks for the whole cluster, lists its nodes, and repeats the checks for the metrics
"""
