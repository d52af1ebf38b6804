"""
``callfs export``, and ``callfs restore --path``. Both read a catalog and its content without a daemon.

- ``command``: exports from a node
- ``from_backup``: restores a path to a directory or to the running node
- ``services``: blocking access to the metadata store, the bucket and the other nodes
- ``backup_source``: presents a backup to ``callfs import``
"""
