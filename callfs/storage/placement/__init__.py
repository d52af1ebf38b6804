"""
Where new content and new copies are stored.

An overwrite prefers the nodes that hold the old content. If a step of a write takes more than half a second, its
node is probed. A node that fails the probe is replaced, unless the write cannot succeed without it.

The publishing command checks the copies against the policy and the registered zones. It rejects too few copies, and
copies on a forgotten node, so a concurrent change of either cannot cause an unsafe acknowledgment.

A node reports its ordinary history apart from its free space. Placement weights and rebalancing use only the free
space. The history counts if the alternative is a refusal or a missing copy.

- ``rules``: which copy serves a read, and how a file's copies are arranged
- ``cluster``: the state of the nodes, and their ranking
- ``cluster_state``: reads that state
- ``new_content``: chooses between inline content, copies and shards, and selects their nodes
- ``stalls``: gives up on a node that freezes during a write
- ``copy_blob``: copies a blob to another location and verifies it
- ``discard``: disposes of blobs that will never be published
"""
