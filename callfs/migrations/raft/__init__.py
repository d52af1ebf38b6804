"""
The takeover of a Raft cluster by upgraded nodes.

Each replica has applied a different part of the old log. If each applied the rest under today's rules, they would
diverge. One node therefore migrates a copy of its state and applies its whole log to it. The upgraded nodes agree
on that copy, and start a new log from it. The Raft core never sees an old entry.

================  ================================================================================
``election.py``   The rules by which the nodes agree on one copy
``takeover.py``   The driver that exchanges the nodes' statuses and copies, and follows those rules
``files.py``      The durable steps in ``raft.data_dir``
``tail.py``       Application of the entries that the old state lacks
``commands.py``   Conversion of old log entries
``sharing.py``    Conversion of the commands that depended on a sharing policy
================  ================================================================================
"""
