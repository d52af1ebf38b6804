"""
The options and output of ``callfs backup`` and ``callfs restore``. :mod:`callfs.offline` does the work.

- ``backup``, ``order``: the command, and its parsed options
- ``planning``: completes them from the store and the directory
- ``creating``, ``pruning``, ``verifying``: its three modes
- ``report``, ``recording``: its results, for the terminal and for the status
- ``omissions``: its error for content that is left out without an option
- ``divergence``: its report of other copies of the store
- ``offsite``: sends a backup to a restic repository
- ``restore``: restores a node or a path
- ``restore_checks``: checks the restored node
- ``from_repository``: downloads a snapshot for it
- ``repair``: sends the content of lost files from the backups to the running node
"""
