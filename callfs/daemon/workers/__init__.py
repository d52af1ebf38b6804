"""
Worker processes that serve a node's clients (``server.workers``).

- ``processes``: the process model, whose hooks differ between single-process and multi-process nodes
- ``pool``: starts, replaces and stops the workers; runs in the main process
- ``distribution``: balances connections across the workers
- ``main_process``: the main process's handlers for calls from workers
- ``fork_server``: the process from which workers are forked
- ``worker``: the worker process
- ``channel``: the RPC channel between the main process and a worker
- ``command_link``: carries a worker's commands to the SQLite writer thread
- ``stores``: shares a PostgreSQL or Redis metadata store among the processes
- ``cluster``: gives workers access to the Raft metadata and the distributed locks
- ``connections``: passes an accepted connection to a worker
- ``datagrams``: runs HTTP/3 in a dedicated worker
- ``requests``: forwards requests that only the main process can handle
- ``bucket``: shares the state of the S3 bucket among the processes
- ``body_writer``: lets a worker write the body of a forwarded request directly to disk
- ``semaphore``: a semaphore that is shared by all processes
- ``rate_limits``: rate limits that are shared by all processes
- ``staged_cleanup``: removes the staged blobs of a worker that was killed
"""
