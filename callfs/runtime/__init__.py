"""
Low-level building blocks that the rest of CallFS runs on.

========================  ====================================================================
``deferreds.py``          Helpers for coroutines and Deferreds
``in_flight.py``          Works on several entries at once, and keeps their order
``threads.py``            Runs blocking functions in threads
``ipc.py``                Types for calls between the processes of a node
``imports.py``            Excludes imported modules from garbage collection
``pinned_modules.py``     Imports modules late, in the version that a process started with
``pinned_files.py``       Keeps installed files readable after an upgrade
``url_passwords.py``      Masks the password in a URL
``background_hash.py``    Hashes a stream in a second thread
``hash_queue.py``         Hashes an upload in its own thread, without blocking the reactor
``batching.py``           Collects work into batches
``portable/``             The differences between POSIX and Windows, for the client
``clock.py``              The node's wall clock
``cores.py``              Counts the CPU cores that this process may use
``memory.py``             Measures the memory that this process may use
``heap.py``               Returns freed memory to the system
``cgroups.py``            Finds the cgroups that limit this process
``requesters.py``         The client that code works for, and whether it has left
``fair_queue.py``         Lets clients take turns for a limited resource
``queued_jobs.py``        Runs costly jobs in threads, in the turns of such a queue
``transfer_memory.py``    Divides a process's memory for transfers among them
``downloads.py``          Suspends the downloads whose clients have stopped reading
``unwinding.py``          Lets a write wait for that memory without holding its source
``copy_progress.py``      Counts the bytes that the kernel copies as a turn's progress
``receive_window.py``     Sizes a flow-control window within that memory
``http/``                 The HTTP client
``periodic_job.py``       Background jobs, with a watchdog for overdue runs
``failure_log.py``        Logs failures of background work
``tcp.py``                Flushes TCP transports and tracks acknowledged data
``tls_transport.py``      Encrypts and decrypts a TCP connection
``tls_records.py``        Calls OpenSSL for that transport, with reused buffers
``tls_endpoints.py``      Adds that transport to factories and client endpoints
``tls_hostnames.py``      Checks a server's certificate against its host name
``interface_proxies.py``  Proxies for objects that provide zope interfaces
``trust_store.py``        The CAs that outgoing connections trust
``tls_trust.py``          The same CAs for Twisted
``tls_client.py``         The TLS contexts of the standard library, and advice for rejected certificates
``certificates.py``       Creates keys and X.509 certificates
``file_status.py``        Tests for the presence of files, without hiding errors
``durable_files.py``      Directories and small files that survive a power failure
``disk_space.py``         Detects full disks and keeps an emergency reserve
``sqlite_space.py``       Diagnoses transient SQLite write failures
``written_file.py``       Tracks which file the current request is writing
``recovering.py``         Lets a recovery use the headroom of the metadata store
``unadmitted.py``         Keeps a write from reclaiming space before it is admitted
``mounts.py``             Reads the mount table and detects unmounted disks
``copy_on_write.py``      Controls copy-on-write for directories on btrfs
``shared_memory.py``      Memory that the processes of a node share
``file_owner.py``         Preserves file ownership when running as root
``sqlite_wal.py``         Detects lost commits in SQLite's write-ahead log
``quantities.py``         Parses and formats durations, sizes and counts
``failpoints.py``         Named steps at which tests can inject failures
========================  ====================================================================
"""
