"""
Distributed locks in the cluster's replicated state (``dlm.type: raft``).

===============  ==========================================================
``service.py``   Acquires and renews locks, and expires those of dead nodes
``batcher.py``   Batches several commands into one log entry
``commands.py``  The commands and their results
``table.py``     The lock tables in the replicated state
===============  ==========================================================
"""
