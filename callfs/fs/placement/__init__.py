"""
Where new content and new copies are stored.

- ``rules``: which copy serves a read, and how a file's copies are arranged
- ``cluster``: the state of the nodes, and their ranking
- ``cluster_state``: reads that state
- ``new_content``: chooses between inline content, copies and shards, and selects their nodes
- ``stalls``: gives up on a node that freezes during a write
- ``copy_blob``: copies a blob to another location and verifies it
- ``discard``: disposes of blobs that will never be published
"""
