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
- ``shards``: assigns shards to locations
- ``planner``: returns a better layout for a file
- ``assessment``: compares the layouts and the Raft membership with their targets
"""
