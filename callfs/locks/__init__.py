"""
Locks on paths, which only avoid wasted work, and on quotas.

- ``interfaces``: the lock service interface, :class:`ILockService`
- ``local``: locks within one process (``dlm.type: local``)
- ``redis/``, ``raft/``: distributed locks that several nodes share
- ``shared``: gives workers access to the main process's lock service
- ``instrumented``: counts and times the operations of a lock service
"""
