"""
Converts the data of older formats. No other package knows an old format or a release.

Each module or subpackage serves one other package, which calls it when it opens or decodes stored data. It counts
as a part of that package in the rules for imports.

- ``stores``: the conversions that all metadata stores share, and the wait for the nodes of a database server
- ``sqlite``, ``postgres``, ``redis``: the tables or keys of each store, and the marks that stop an old program
- ``raft``: the takeover of a cluster, and old log entries
- ``exports``, ``backups``: metadata exports, backups and off-site snapshots
- ``config``: settings, and the encodings of configuration and key files
- ``history``, ``actors``: the history policies of an old store, and who made its changes
- ``findings``, ``links``: stored alarms, and administrators' links
- ``sync_state``, ``logins``: the files of the command line
"""
