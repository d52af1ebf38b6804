"""
Metadata storage: the directory tree, ownership, links, and the mapping from paths to blobs.

A store holds the inodes, links, the garbage queue, condemned blobs, the registered nodes and the record table. The
stores use the same module names, such as ``store``, ``queries``, ``facts`` and ``effects``.

A listing is a range of names in byte order, never a pattern match, so case matters and ``%`` and ``*`` are ordinary
characters. Moves can nest directories to any depth, but a request walks at most 4,096 levels up from a file.

- ``interfaces``: the store interface, :class:`IMetadataStore`
- ``commands``: every mutation, as a frozen value
- ``server_store``: the base class of the stores on PostgreSQL and Redis
- ``vacancies``, ``backup_names``: the records and names by which an editor's save is recognized
- ``records``: the ordered record table, in which new kinds of metadata are stored
- ``receipts``: the acknowledged commands by which a process notices that a database server has lost commits
- ``single_record``: a record with a fixed name that several nodes change
- ``timeline``: the period since such a store's last import or rewind
- ``feed``: the records of the change feed
- ``system_attributes``: declares the attributes that are stored with an inode's headers
- ``file_digests``: the SHA-256 of a file, which a multipart upload gets in the background
- ``history/``: deleted and overwritten content that is retained
- ``buckets/``: the commands, attributes and records of the S3 API
- ``storage/``: storage policies, goals, layouts and the topology
- ``accounts``: the records of users, groups and keys
- ``quotas``: the quotas of directories, and the accounts to which files are charged
- ``user_attributes``: tags and user metadata
- ``decisions/``: the semantics of each command, as pure functions
- ``reads``: the read methods shared by all stores
- ``search``, ``name_patterns``: the criteria and the steps of a search, and the matching of names
- ``selections``: the sets of inodes that a store can find by an index
- ``sqlite/``, ``postgres/``, ``redis/``, ``raft/``: the stores
- ``go_server``: recognizes the database of the original Go server
- ``sql/``: code shared by the SQLite and PostgreSQL stores
- ``instrumented``: operation counts and latencies for a store
- ``command_scheduler``: concurrent execution of commands that affect different paths
- ``upgrade_progress``: progress logging for schema upgrades
- ``export_format``: the records of an export
- ``export/``: export from one store and import into another, as JSON Lines
"""
