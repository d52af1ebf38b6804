"""
``callfs sync --two-way``, which keeps a local directory and a directory on a server equal.

The sync compares three trees: the local one, a cached copy of the server's, and the *base*, which has the content
that both sides last agreed on. A *pass* repeats *rounds* until nothing is left to do. Each round scans the local
tree, reads the change feed, plans, and performs the plan. Every operation is conditional and is recorded before it
starts, so a round can be killed at any point, and a race only causes another round.

=================  ======================================================================
``planning/``      Decides what to do, without I/O
``command.py``     Puts the parts together
``directory.py``   Opens the local directory, and checks that it is the expected one
``locks.py``       Keeps two processes apart, and lets one answer the other
``output.py``      Prints operations, notices and errors
``watch.py``       The loop of ``--watch``
``inotify.py``     Learns which local entries have changed
``background.py``  Queues the large transfers, which outlast a pass
``monitor.py``     Keeps the status current, and decides when to notify
``notifier.py``    Runs the command of ``--notify``
``status.py``      The status file, and ``--status``
``engine.py``      The rounds of a pass
``scan.py``        Reads the local tree
``exclusions.py``  Names what is ignored
``listing.py``     Keeps the copy of the server's tree current
``privacy.py``     Finds the private entries that are not synced
``executor.py``    Records operations, runs them concurrently, and handles their errors
``actions.py``     Performs one operation
``journal.py``     Enters the outcome of operations in the base, also after a crash
``deletions.py``   Puts off deletions whose files may only have been renamed
``brake.py``       Holds back a mass change
``questions.py``   The messages about it
``undo.py``        Finds the rollbacks that undo what was already sent
``halts.py``       The conditions that need the user's decision
``state.py``       The tables in ``.callfs-sync/state.db``
``disk.py``        The system calls on the local directory
``identity.py``    Tells a local entry from a later one with the same inode
``trash.py``       Keeps the local files that the sync has replaced or deleted
``server.py``      The requests
=================  ======================================================================
"""
