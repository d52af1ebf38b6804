"""
The work that a node does on its own behalf: repair, cleanup, accounting, delivery and health checks.

Each job is a Twisted service that only the main process runs. :mod:`callfs.daemon.layers.jobs` adds them all to one
:class:`~callfs.jobs.services.BackgroundJobs`.

- ``services``: that parent service, and the factory for periodic work
- ``guarded_store``: builds the store whose operations consult the clock check, the purge and the rewind watch
- ``leases``: lets one node do the work for the whole cluster
- ``maintenance_lease``: chooses the node that does the periodic work on shared state
- ``progress``, ``shared_results``: pass that node's progress to its successor, and its results to the others
- ``departures``: unregisters diskless nodes that have stopped
- ``heartbeat``: registers the node so that its peers can find it
- ``duplicate_id``: notices another diskless node with the same ID
- ``clock``: judges whether the system clock can be trusted
- ``redundancy/``: detects damage, and moves content until each file meets its goal
- ``maintenance/``: garbage collection, expiry, the orphan sweep and the consistency check
- ``rewinds/``: notices that PostgreSQL or Redis has lost commits
- ``bucket/``: recalls content from the bucket, and notices a missing or copied bucket and a second database
- ``file_batch``: drives the batches of a recall, a rewrite or a drain
- ``backup_lease``: pauses garbage collection during a cluster backup
- ``encryption/``: counts and rewrites the content under each key, on request
- ``purge/``: purges history early if space is short
- ``read_cache``: creates and deletes the files of the read cache, and removes deleted content from it
- ``erase/``: erases a path on all nodes, on request
- ``lifecycle``: applies the lifecycle rules of buckets
- ``expiring_files``, ``expiry_queue``: apply the expiry policies of directories, with the same deletions
- ``usage``: stores the usage totals
- ``charges``: charges the files of moved trees to their movers
- ``leftovers``: releases the locks and uploads of ended credentials
- ``webhooks``: delivers the change feed to webhooks
- ``feed_trimming``: deletes the oldest entries of the change feed
- ``health/``: assesses the cluster
- ``notifications/``: tells the owner when the assessment needs action
- ``stored_alarms``: the alarms that outlast a restart
"""
