"""
The PostgreSQL metadata store (``metadata_store.type: postgres``).

- ``store``: the store class
- ``opening``, ``schema/``: the tables, and the code that creates or validates them
- ``indexes``: the optional indexes for lists
- ``apply``: applies a command, retrying after a write conflict or a lost connection
- ``batches``: groups concurrent deletions into one transaction
- ``commit``: a single attempt to apply a command, and the lookup of its outcome
- ``transaction``, ``statements``, ``pipeline``: decide a command within a transaction, and send its changes
- ``facts``, ``effects``, ``directories``: the SQL for a decision's inputs and effects
- ``locks``: the advisory locks that order commands across nodes
- ``feed``: assigns feed positions, and reads the record table
- ``queries``, ``lookup``, ``tree``, ``search``, ``export``: reads
- ``reserve``: keeps disk space for deletions and recoveries
- ``retry``: timeouts and retries
- ``pool``, ``dsn``, ``hosts``: the connection pool, the connection string, and the choice among its hosts
- ``connection``: the connection type, and the adaptation of shared SQL to PostgreSQL
- ``pooler_check``: detects a pooler, such as PgBouncer, that does not preserve sessions
- ``standby``: handles a synchronous standby that is down
- ``connect_failure``: decides whether a failure to connect is worth waiting out
- ``errors``: classifies PostgreSQL errors
"""
