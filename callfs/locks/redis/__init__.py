"""
Distributed locks in a Redis server (``dlm.type: redis``).

redis-py's locks are not used, because they do not work with Deferreds.

- ``service``: acquires and releases locks
- ``renewal``: renews held leases
- ``lease``: this node's leases, wait queues and pending releases
- ``notifications``: subscribes to lock releases
- ``scripts``: the Lua scripts
"""
