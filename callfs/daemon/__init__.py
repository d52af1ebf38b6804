"""
The server process, which builds a node from the configuration, starts it and stops it.

========================  =====================================================================
``service.py``            Starts a node, reloads its configuration and stops it
``reloading.py``          Applies a reloaded configuration in each process
``twistd.py``             The same service, adapted to ``twistd``
``node.py``               The composition root, which builds a node from its components
``modules.py``            Imports the modules of a node, and pins those that it may need later
``node_jobs.py``          The background jobs, as the other layers know them
``settings.py``           Derives the file system's settings from the configuration
``storage.py``            Builds the storage backends and the clients for other nodes
``encryption.py``         Loads and confirms the encryption keys
``s3_api.py``             Builds the S3 API and its listener
``sftp.py``               Builds the SFTP server and its listener
``space.py``              Builds the early purge of history, and the guards that wait for it
``rewinds.py``            Builds the service that notices lost commits of PostgreSQL or Redis
``bucket_checks.py``      Builds the checks that nodes and databases agree on the bucket
``metadata.py``           Builds the metadata store and the lock service
``cluster.py``            Builds the node's Raft member
``startup_checks.py``     Checks that metadata store, data directory and bucket belong together
``root_user.py``          Checks that the root user does not take over another user's name
``admission.py``          Admits the configured users once the store has recognized them
``peer_addresses.py``     Builds the lookups of the addresses that may send a printed secret
``initial_buckets.py``    Creates the buckets of ``s3.buckets``
``listen.py``             Listens on the configured addresses, and advertises the HTTP/3 port
``readiness.py``          Readiness checks for ``/health/ready``
``health.py``             The node's checks of itself for ``/v1/status``
``supervisor.py``         Reports the daemon's state to systemd
``shutdown.py``           Stops the components in order
``process.py``            Process setup: file limit, clocks and signals
``process_model.py``      The state that a node's processes share, and its single-process default
``foreign_files.py``      Reports files that CallFS did not write in the data directory or bucket
``layers/``               The steps of ``node.py``, one for each layer
``tls/``                  Loads, reloads and monitors certificates
``workers/``              Worker processes that serve clients
========================  =====================================================================
"""
