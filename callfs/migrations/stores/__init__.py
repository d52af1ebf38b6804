"""
The part of an upgrade to format 8 that all metadata stores share. Exports and salvages use it too.

- ``data_steps``: the list of conversions of inodes and records. Add a new one there.
- ``root_values``: converts the locks and copy markers that format 2 kept in the root inode
- ``replication_queue``: turns the tasks that format 2 queued into goals and damage marks
- ``superseded_keys``: gives an end to the secrets that a rotation replaced
- ``changes``: expresses all of these as effects, which a store applies while it is being upgraded
- ``takeover``: decides when the older nodes of a PostgreSQL or Redis store have stopped
"""
