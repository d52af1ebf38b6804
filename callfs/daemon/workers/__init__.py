"""
Worker processes that serve a node's clients (``server.workers``).

- ``pool``: starts, replaces and stops the workers; runs in the main process
- ``on_demand``: decides with ``server.workers: auto`` which connections need a worker, and when one leaves
- ``load``: the rules for those decisions
- ``client_hello``: tells whether a new connection will use HTTP/2
- ``distribution``: balances connections across the workers
- ``main_process``: the main process's handlers for calls from workers
- ``fork_server``: starts the process from which workers are forked, and sends it requests
- ``fork_server_main``: that process
- ``worker``: the worker process
- ``key_files``: gives a worker the certificates and host keys that the main process has loaded
- ``channel``: the RPC channel between the main process and a worker
- ``command_link``: carries a worker's commands to the SQLite writer thread
- ``stores``: shares the metadata store and the locks among the processes
- ``connections``: passes an accepted connection to a worker
- ``datagrams``: runs HTTP/3 in a dedicated worker
- ``requests``: forwards requests that only the main process can handle
- ``presence``: tells the main process that the client of such a request has left
- ``bucket``: shares the state of the S3 bucket among the processes
- ``body_writer``: lets a worker write the body of a forwarded request directly to disk
- ``upload_slots``: the slots for erasure-coded uploads to S3, which all processes share
- ``rate_limits``: rate limits that are shared by all processes

The main process accepts all connections, so that limits are counted in one place. It passes each to the worker that
has the fewest (``SCM_RIGHTS``). A worker serves the resources that set ``runs_in_workers`` and forwards other
requests. Rate limits, disk space reservations and suspected peers are in shared memory.

=================  =================================================================================================
Component          Access from a worker
=================  =================================================================================================
SQLite             The database is opened read-only, and each read sees every earlier commit. Commands go to the
                   main process.
PostgreSQL, Redis  Every process is a client. Workers reuse what the main process found when it opened the store.
Raft               All waiting reads share one read barrier from the main process. The reply names the database
                   file, because installing a snapshot replaces that file.
Locks              Local path locks stay within each process. The main process acquires quota locks and distributed
                   locks, and releases those of a dead worker.
=================  =================================================================================================

Workers never hold a lock file. If the main process dies, its sockets close and all workers exit. A dead worker is
replaced, the connections that it had not yet taken go to other workers, and its staged blobs are removed after a
minute. While no worker is available, the main process serves requests itself. With ``auto``, it also serves a light
load, and a dead worker is replaced only when one is needed.
"""
