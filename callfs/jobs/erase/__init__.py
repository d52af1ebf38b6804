"""
Erasing a path on all nodes. This is unrelated to erasure coding.

- ``operation``: runs the steps of :mod:`callfs.fs.erase` for a request, and reports what is still pending
- ``orders``: issues the orders for the nodes, and carries out this node's
- ``read_caches``: keeps track of the read caches of diskless nodes that have stopped
"""
