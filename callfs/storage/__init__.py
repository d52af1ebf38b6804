"""
The storage of content: where its copies and shards go, and how they are written, read and verified.

This package works on blobs and inodes that its caller has already looked up, and checks no permissions.
:mod:`callfs.fs` builds the users' file operations on it, and :mod:`callfs.jobs` the background work.

- ``context``, ``settings``: the dependencies and settings of all operations
- ``placement/``: the pure rules for where content belongs
- ``erasure/``: the erasure code, and the reader that decodes it
- ``shards/``: writes, reads and rebuilds erasure-coded content
- ``content/``: writes, reads and relocates content of any form
- ``cluster_state``: reads the state of the nodes
- ``stalls``: gives up on a node that freezes during a write
- ``reopening``: decides whether a paused read may close its object or shards
- ``upload_slots``: limits the erasure-coded uploads to S3
- ``sidecar_builds``: verifies a blob without checksums before it is read
- ``marks``: records which copies and shards are damaged
- ``discard``: disposes of blobs that will never be published
- ``tree_walk``: traverses trees of any depth
- ``display``: the paths by which messages name retained files
- ``findings``, ``alarms``: the results of health checks, and the problems that jobs report
- ``finding_codes``: the identity of those results
"""
