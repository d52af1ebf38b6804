"""
The commands that assess and restore redundancy.

- ``commands``: ``callfs redundancy``
- ``rebalance``: ``callfs rebalance``
- ``report``: fetches the status and turns it into text, also for ``doctor`` and the other status commands
- ``each_node``: sends a request to several nodes
"""
