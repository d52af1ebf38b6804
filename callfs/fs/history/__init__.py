"""
The history of deleted and overwritten content; see :mod:`callfs.metadata.history` for how it is stored.

:mod:`callfs.fs.history_items` finds the items that a principal may see. The jobs in :mod:`callfs.jobs` purge them.

- ``service``: lists, downloads, restores and purges items
- ``cursors``: encrypts positions in the history
- ``restoring``: the restores that take several commands
- ``copying``: copies an item out of the history
- ``stranded``: what owners may see of their deleted files in a closed directory
- ``stranded_search``: finds those files
- ``stranded_owners``: finds their owners, for the list of ways in
- ``recreating``: recreates a deleted directory in a bucket with S3 versions
- ``withdrawing``: makes a deleted upload private
- ``ways_in``: lists and revokes the grants and links of deleted entries
- ``access_report``: the ways in that a recovery reopens or does not bring back
- ``rollback``: returns a directory to an earlier time
- ``batch``: queues the steps of a rollback that can run together
- ``timeline``: determines what a path had at that time
- ``renames``: undoes or reports a move since that time
- ``limited``: the rollback of one user or key
"""
