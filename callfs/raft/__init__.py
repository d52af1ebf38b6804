"""
The Raft consensus algorithm as a deterministic core without I/O, a clock, or its own source of randomness.

References such as "thesis 3.4" are to sections of Diego Ongaro's Raft dissertation.

The same input produces the same output, byte for byte. ``make simulate`` runs whole clusters with lost, duplicated
and delayed messages, partitions, membership changes, and crashes that lose unsynced writes. It checks Raft's
invariants after every step, and finally that the clients' history is linearizable. ``make simulate-mutants`` checks
that it detects deliberately broken cores.

===========================  ============================================================================
``core.py``                  The driver's interface: messages, ticks and proposals in, ``Ready`` out
``types.py``                 Input and output types, and the settings
``messages.py``              Messages between nodes, and log entries
``state.py``                 The state shared by all components
``log.py``                   The in-memory log
``durability.py``            Pending writes, and the messages that wait for them
``roles.py``                 Transitions between follower, candidate and leader
``dispatch.py``              Tables that map a message and a role to an action
``message_handlers.py``      Message handling, driven by those tables
``election.py``              The election timer; requesting, granting and counting votes
``quorum.py``                Quorum calculations
``follower_replication.py``  The follower's side of log replication
``replication.py``           The leader's side of log replication
``progress.py``              Per-follower replication progress
``read_index.py``            Linearizable reads (ReadIndex)
``membership.py``            Cluster membership and single-server changes
``membership_changes.py``    The leader's side of membership changes
``leadership_transfer.py``   Leadership transfer
``proposal_limits.py``       Size limits on proposals
``errors.py``                Reasons for rejecting a proposal
===========================  ============================================================================
"""
