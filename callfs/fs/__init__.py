"""
The users' file operations, built on :mod:`callfs.storage`, the metadata store and the lock service.

- ``filesystem``: the entry point, which opens sessions and holds the other features' services
- ``session``: the file operations of one principal
- ``types``, ``context``: their arguments and results, and their dependencies
- ``read``, ``write/``: open a file, and write one
- ``admission``: the checks of a write's decision, before its content has arrived
- ``handles/``: files that stay open and are changed in place
- ``failed_replacements``: keeps rclone from deleting a file that it has failed to replace
- ``deliveries``, ``drive_session``: the further requests of an upload that ``append`` allows
- ``host_keys``: the SSH host keys in the metadata store
- ``namespace``, ``relocation``: directories, removal, moves, and moves of content
- ``listing``, ``search``, ``recent``, ``actions``, ``tree_reader``: list, filter and read directories
- ``access``, ``entry_points``, ``grants``: permission checks, the paths of a user's grants, and changes to grants
- ``subtree_ids``: finds the entries of a tree among the targets of many links or grants
- ``leftovers``: releases the locks and uploads of ended credentials
- ``readers/``: who gains and who loses access by a move, a copy or a change of privacy
- ``publishing``: bucket policies, ACLs, and reads without credentials
- ``prefetch``: runs the metadata layer's pure functions outside a transaction
- ``users``, ``accounts/``: the current users, and the management of users, groups and keys
- ``people``: the users, groups and display names that a principal may see
- ``quotas``, ``usage/``, ``usage_reports``: admission under quotas, and the totals behind them
- ``history_allowance``: the history that a quota allows
- ``history_protection``: the period within which no shortage purges history
- ``policies``: storage and history policies of directories
- ``history/``, ``history_items``: the trash, versions and rollback
- ``history_shortlist``, ``history_sieve``, ``history_order``: the items that a listing examines, and their order
- ``erase/``: destroys a path together with its history and uploads
- ``devices``: names the keys that the history records
- ``changes/``, ``feed_entries``, ``webhooks/``: the change feed and its subscribers
- ``write_locks``: WebDAV locks
- ``copies/``: server-side copies
- ``links/``: share links
- ``uploads/``, ``open_multipart``: resumable uploads, and the multipart uploads of S3 by user
- ``upload_limits``: the number of unfinished uploads that a user or a token may have
- ``imports/``: the node's part of ``callfs import``
- ``buckets/``: the operations that only the S3 API has
- ``thumbnails/``: thumbnails of images
"""
