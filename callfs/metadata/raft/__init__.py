"""
The Raft metadata store (``metadata_store.type: raft``), replicated among the nodes of a cluster.

====================  ==========================================================================
``store.py``          The store: commands go through the Raft log, and reads use a read barrier
``shared_store.py``   Access to the store from worker processes
``state_machine.py``  This node's copy of the metadata
``writer.py``         The connection that applies log entries to that copy
``execute.py``        Execution of the commands in one transaction
``sessions.py``       Client sessions, which deduplicate commands
``codec.py``          Serialization of commands and results
``state_files.py``    The state's files and their atomic replacement
``snapshots.py``      Snapshots to send to other nodes
====================  ==========================================================================
"""
