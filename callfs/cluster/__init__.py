"""
The Twisted driver that connects the Raft core to the disk, the peers and the state machine.

A read asks the leader for its commit index (ReadIndex). With three nodes, all waiting reads share two messages.
The node waits until its own state has reached that index, and then reads locally.

A member's identity is tied to its disk. A node that returns with an empty disk has forgotten its votes. It neither
votes nor counts toward a quorum until it has been removed and has joined again.

A node whose files have an earlier format takes no part until :mod:`callfs.migrations.raft` has upgraded them.

The log is compacted at checkpoints. A member that is too far behind receives a snapshot in chunks.

=========================  ================================================================================
``interfaces.py``          Interfaces of the replicated log, the state machine and the transport
``node.py``                A node's lifecycle and public interface
``member.py``              Wiring of the components of a running cluster member
``ready_loop.py``          The loop that feeds the core and executes its output
``ticker.py``              The timer for the core's ticks, which sleeps while the node is idle
``proposals.py``           Proposed commands that are waiting for their results
``command_envelope.py``    Client sessions, for exactly-once execution
``applier.py``             Application of committed entries to the state machine
``reads.py``               Pending linearizable reads
``free_space.py``          Admission of commands when the disk is full
``bootstrap.py``           Cluster bootstrap and the first election
``membership_changes.py``  Joins, removals and leadership transfers on the leader
``rpc_messages.py``        RPC requests and responses between nodes
``rpc_handlers.py``        RPC handlers, and the client that sends requests to the leader
``peer_addresses.py``      The peers to connect to, and their addresses
``maintenance.py``         Periodic work: log compaction and address announcements
``metrics.py``             Metrics and log events
``settings.py``            A node's settings
``log/``                   The Raft log on disk
``snapshots/``             Snapshot transfer to nodes that are too far behind
``transport/``             Authenticated connections between peers
=========================  ================================================================================
"""
