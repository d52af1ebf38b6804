"""
``callfs export``, and ``callfs restore --path``. Both read a catalog and its content without a daemon.

- ``command``: exports from a node
- ``from_backup``: restores a path to a directory or to the running node
- ``catalog``: the entries of a metadata store or of a backup
- ``content``: produces verified content from copies, shards and inline data
- ``services``: blocking access to the metadata store, the bucket and the other nodes
- ``writer``: writes a tree of ordinary files
- ``backup_source``: presents a backup to ``callfs import``
"""
