# CallFS configuration
#
# This file lists every key with its default. A line with "#" directly before the key, without a space, shows the
# default value. Set at least the API keys and the two secrets under "auth", then run "callfs config validate".
#
# Environment variables override this file, which overrides the defaults. A variable is named CALLFS_ + the key, with
# "__" between levels (CALLFS_SERVER__LISTEN_ADDR=:8080). Write any value as {file: /path} to read it from a file.
# Durations: 250ms, 30s, 5m, 1h, or a number of seconds. Sizes: 64KiB, 10GiB, or a number of bytes. Relative paths
# are resolved against the directory of this file.
#
# The complete reference is docs/reference/configuration.rst.

server:
  # host:port, :port (all addresses), [v6]:port, or a Twisted endpoint such as unix:/run/callfs/http.sock
  #listen_addr: ":8443"
  # http, https or auto (https if a certificate and key, or acme_domains, are set)
  #protocol: auto
  # Base URL of share links, with or without a scheme; derived from listen_addr by default
  #external_url: null
  # PEM files: the certificate with its chain, and the unencrypted private key; reloaded on SIGHUP
  #cert_file: null
  #key_file: null
  # Host names for which to get and renew a certificate automatically, instead of cert_file and key_file. Setting
  # this accepts the terms of service of the certificate authority (CA).
  #acme_domains: []
  # Contact address for the account at the CA
  #acme_email: null
  #acme_directory_url: https://acme-v02.api.letsencrypt.org/directory
  # Additional CA certificates to trust for acme_directory_url
  #acme_ca_file: null
  # Answers the CA's challenges, which arrive on port 80, and redirects other requests to HTTPS
  #acme_listen_addr: ":80"
  # Strict-Transport-Security header sent over TLS; empty to disable
  #hsts: max-age=31536000
  # Origins allowed to call the API from a browser (CORS)
  #cors_origins: []
  # Serve HTTP/3 over UDP in addition to HTTPS
  #enable_quic: false
  #quic_listen_addr: ":8443"
  # Idle timeouts for a client that makes no progress. They do not limit the duration of an active transfer.
  #read_timeout: 30s
  #write_timeout: 30s
  # Timeout for acquiring a lock, or for the first byte from another node or S3
  #file_op_timeout: 10s
  # Timeout for one metadata operation
  #metadata_op_timeout: 5s
  # Grace period for in-flight transfers after SIGTERM
  #shutdown_timeout: 30s
  # Addresses or networks whose X-Forwarded-For and Forwarded headers are trusted
  #trusted_proxies: []
  # Uploads are rejected with 507 if free disk space would fall below this
  #min_free_bytes: 1GiB
  # The history of applications is purged while free disk space is below this; twice min_free_bytes by default
  #purge_below_bytes: null
  #max_upload_bytes: 5TiB
  #max_websocket_upload_bytes: 100MiB
  #page: true   # serve the web UI at /
  #upload_expiry: 7d   # lifetime of resumable uploads
  #basic_over_http: false   # allow remote WebDAV clients to send their keys without TLS
  # Number of processes that serve clients; auto starts them when needed: one per core, up to 8, within limits.memory
  #workers: auto
  #trial: false   # set by "callfs setup --restore --trial"

auth:
  # Maps each user ID to a key, or to a list of keys during rotation. Keys need at least 16 characters. Generate one:
  #   openssl rand -hex 24
  # User IDs have 1 to 64 characters from A-Z a-z 0-9 . _ @ - ; root, internal-proxy and api-user-<n> are reserved.
  #   api_key_users:
  #     alice: {file: /etc/callfs/secrets/alice}
  #     bob: [{file: /etc/callfs/secrets/bob}, {file: /etc/callfs/secrets/bob.old}]
  #api_key_users: {}
  # Users with full access
  #admins: []
  # An administrator and their API key, usually from CALLFS_ROOT_USER and CALLFS_ROOT_PASSWORD
  #root_user: null
  #root_password: null
  # Keys without names. At the first start, key n gets the user api-user-<n>, and keeps it.
  #api_keys: []
  # Both secrets are required, need at least 16 characters, and must differ from all API keys. To rotate one, give a
  # list: the first entry is used and all are accepted. single_use_link_secret applies to all share links.
  #   internal_proxy_secret: {file: /etc/callfs/secrets/internal}
  #   single_use_link_secret: {file: /etc/callfs/secrets/links}
  #internal_proxy_secret: null
  #single_use_link_secret: null
  # The secret from which S3 secret keys and webhook secrets are derived; a list during rotation. Without it, S3 keys
  # cannot be created and webhooks use single_use_link_secret.
  #key_secret: null
  # Sign in to the web UI with OpenID Connect. Register server.external_url, followed by /, as the redirect URI.
  #oidc:
    #issuer: null
    #client_id: null
    #client_secret: null
    # The button reads "Sign in with <name>"
    #name: single sign-on
    # Requested in addition to openid
    #scopes: [profile, email]
    # Create a restricted user at a person's first sign-in, named by name_claim
    #create_users: false
    #name_claim: preferred_username
    #groups_claim: groups
    # The provider's groups that become groups here
    #groups_filter: ["*"]
    # If set, only people in one of these groups, and with a verified address in one of these domains, can sign in
    #allowed_groups: []
    #allowed_domains: []
    # Fetch the claims that the ID token lacks
    #userinfo: true

log:
  # debug, info, warn or error
  #level: info
  # json (one object per line) or console
  #format: json
  # Log a slow_request event if a request waits this long for its response; 0 to disable
  #slow_request: 10s
  # Audit log file: one JSON line for each request that changes something
  #audit_path: null

metrics:
  # Address of the unauthenticated Prometheus endpoint; empty to disable
  #listen_addr: 127.0.0.1:9090

backend:
  # Backend for new files: localfs or s3
  #default_backend: localfs
  # The data directory; created if missing
  #localfs_root_path: /var/lib/callfs
  # New files up to this size are stored inline in the metadata store; at most 64KiB. 0 disables it.
  # auto is 16KiB with SQLite, 4KiB with Raft, and 0 with PostgreSQL, Redis or ha.replication_enabled.
  #inline_max_size: auto
  # Delay before the S3 objects and shards of a deleted or replaced file are removed. With PostgreSQL or Redis, it
  # also applies to replaced files on the disk, and must cover the time that a failover or restore can lose.
  #garbage_delay: 1h
  # Below this much free space, files whose policy has s3_after move to S3 early.
  #tier_below_free: null
  # S3
  #s3_bucket_name: null
  #s3_key_prefix: ""
  #s3_addressing: auto
  #s3_access_key: null
  #s3_secret_key: null
  #s3_region: us-east-1
  #s3_endpoint: null
  #s3_server_side_encryption: ""
  #s3_acl: ""
  #s3_kms_key_id: null
  # Store each file's path and writer with its object, so that it can be recovered by name
  #s3_labels: false
  # Keep downloaded content from S3 in an empty directory on this node, such as /var/cache/callfs
  #s3_cache_path: null
  #s3_cache_size: 10GiB
  # TLS verification of other nodes
  #internal_proxy_skip_tls_verify: false
  #internal_proxy_ca_file: null

metadata_store:
  # sqlite, postgres, redis or raft
  #type: sqlite
  # The default is in the daemon's working directory; use an absolute path for a service
  #sqlite_path: callfs.sqlite3
  # PostgreSQL
  #dsn: null
  #pool_size: 8
  # Redis
  #redis_addr: localhost:6379
  #redis_username: null
  #redis_password: null
  #redis_tls: false
  #redis_ca_file: null
  #redis_db: 0
  #redis_key_prefix: "callfs:"

# Metadata replicated among the nodes with Raft
raft:
  #enabled: false
  # Defaults to instance_discovery.instance_id
  #node_id: null
  #bind_addr: 127.0.0.1:7000
  # Defaults to bind_addr
  #advertise_addr: null
  #data_dir: raft
  # Set to true only on the first node
  #bootstrap: false
  # Maps node IDs to Raft addresses
  #peers: {}
  # Maps node IDs to API URLs
  #api_peer_endpoints: {}
  #apply_timeout: 10s
  #forward_timeout: 10s
  #election_timeout: 1s
  # At most a third of the election timeout
  #heartbeat_interval: 100ms
  #snapshot_interval: 60s
  #snapshot_threshold: 8192
  #retain_snapshot_count: 2
  #tls_cert_file: null
  #tls_key_file: null
  #tls_ca_file: null
  # The CA's key, which lets nodes join with a token. 'callfs cluster init' sets it.
  #tls_ca_key_file: null

dlm:
  # Lock manager: local, redis, or raft (with raft metadata)
  #type: local
  #redis_addr: localhost:6379
  #redis_username: null
  #redis_password: null
  #redis_tls: false
  #redis_ca_file: null

# Keep a replica of every file
ha:
  #replication_enabled: false
  #replica_backend: null
  #require_replica_success: false

instance_discovery:
  # Unique per node; 1 to 64 characters from A-Z a-z 0-9 . _ -
  #instance_id: callfs-instance-1
  # Maps instance IDs to API URLs
  #peer_endpoints: {}
  # A second address of the API, with the certificate in raft.tls_cert_file. 'callfs cluster init --convert' sets it.
  #listen_addr: null
  # URL at which other nodes reach this one; defaults to server.external_url
  #advertise_url: null
  # Nodes that can fail together, such as those of one rack or host, share a zone; by default each is its own
  #zone: null

# Erasure coding: files are split into data and parity shards, and any data_shards of them can restore a file
erasure:
  #enabled: false
  #data_shards: 4
  #parity_shards: 2
  # Erasure-code files of at least min_file_size even if the upload does not request it
  #automatic: false
  #min_file_size: 1MiB
  #shard_backend: localfs
  # Parity shards that must be durable before an upload succeeds; defaults to half of them, rounded up
  #write_parity: null
  #chunk_size: 256KiB
  # How long a node must be unavailable before its copies and shards are rebuilt on other nodes
  #repair_delay: 15m
  # Periodic verification of all data on disk, in bytes per second
  #scrub_rate: 32MiB
  # The interval between the starts of two passes
  #scrub_interval: 30d

integrity:
  # Verify content against its checksums as it is read
  #verify_reads: true
  # callfs status raises an alarm if the last verified backup is older; 0 turns that off
  #max_backup_age: 48h

# Rates are in requests per second per client address
limits:
  # Links with unlimited uses are exempt from each of these two limits until you change its rate or burst
  #link_generate_rate: 100
  #link_generate_burst: 20
  #download_rate: 10
  #download_burst: 5
  # The longest lifetime of a share link. Lowering it also shortens existing links.
  #max_link_expiry: 365d
  # The longest time that a policy may keep deleted entries, or that S3 object lock may retain a version
  #max_retention: 3653d
  # Also refuse a write instead of purging an application's history up to this age, such as 7d
  #protect_history_for:
  # Failed authentication attempts per minute before requests get 429
  #auth_failures: 10
  # New connections beyond this limit get 503
  #max_connections: 10000
  # Memory for all of the node's processes; auto means the cgroup's limit, or three quarters of the machine's
  #memory: auto
  # A waiting request gets 503 once its client has made no progress for this long
  #queue_timeout: 20s

webhooks:
  # Private, loopback and link-local addresses or networks that webhooks may be sent to
  #allowed_networks: []

notifications:
  # Apprise URLs that get a message when the status needs action. Try them with "callfs status --test-notification".
  #urls: []
  # A URL that is requested every five minutes while no action is needed, so that a monitor notices a dead machine
  #heartbeat_url: ""

s3:
  # Address of the S3 API, such as 127.0.0.1:9000; empty to disable. It uses the server's certificate.
  #listen_addr: null
  # The URL of the S3 API that users are shown, if they connect through a proxy
  #external_url: null
  # Domains for virtual-hosted requests, as in BUCKET.s3.example.org. Path-style requests always work.
  #domains: []
  # The region that buckets report. Signatures may name any region.
  #region: us-east-1
  # Buckets to create at startup unless they exist, as in [uploads, "assets:public"]
  #buckets: []
  # Origins whose pages may use the buckets that have no CORS rules, or "*" for all.
  # With auth.root_user or buckets, the default is "*".
  #default_cors_origins: []
  # Accept Signature Version 2, which boto3 uses for presigned URLs by default
  #signature_v2: true
  # Let users who manage a bucket enable object lock, not only administrators
  #managers_may_lock: false
  # Let users who manage a bucket publish it, not only administrators
  #managers_may_publish: false
  # The length of a day in lifecycle rules. Shorten it only for testing.
  #lifecycle_day: 24h

sftp:
  # The address of the SFTP server, such as ":2022". Without one, SFTP is off.
  #listen_addr: ""
  # Private SSH host keys. By default, all nodes share generated keys.
  #host_key_files: []
  # Also accept SHA-1, CBC and a 1024-bit group, for old scanners and libraries.
  #legacy_algorithms: false

thumbnails:
  # Generate thumbnails of images for the web UI, link galleries and the API
  #enabled: true
  # The size limit of the cache in the data directory. 0 disables the cache.
  #cache_size: 512MiB

encryption:
  # The file that "callfs encryption keygen" creates. "callfs encryption enable" turns encryption on.
  #key_file: ""
