"""
The SQLite metadata store (``metadata_store.type: sqlite``).

The writer caches a few inodes between commits, and discards them after a failed commit or a commit by another
connection. It checkpoints often, because a commit that overwrites the write-ahead log syncs faster than one that
extends it.

- ``store``, ``shared_store``: the store in the main process and in workers
- ``writer``, ``group_commit``: the writer thread, and the transaction that a batch of commands shares
- ``transaction``, ``transaction_cache``: command execution within a transaction, and its read and write cache
- ``facts``, ``effects``: the SQL implementation of decision facts and effects
- ``readers``, ``queries``, ``search``: the read connections and their queries
- ``disk_waits``, ``residency``: decide whether a short query may run on the reactor thread
- ``statements``, ``rows``: SQLite-specific statements, and conversion between rows and frozen values
- ``foreign_entries``: recomputes the foreign entry counts after an upgrade or an import
- ``database_file``: opening and validating the database file
- ``file_lock``: the lock file that gives one process write access
- ``indexes``: the optional indexes for lists
- ``errors``, ``disk``: classification of SQLite errors, and reserved space for deletions on a full disk
- ``schema/``: the tables
"""
