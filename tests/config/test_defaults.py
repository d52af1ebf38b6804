"""The defaults that operators rely on: a node whose configuration doesn't name them changes when one does."""

import yaml

from callfs.config.display import render_config
from tests.config.support import Folder

PROMISED = """
server: {listen_addr: ":8443", protocol: auto, hsts: max-age=31536000, enable_quic: false,
  quic_listen_addr: ":8443", read_timeout: 30s, write_timeout: 30s, file_op_timeout: 10s, metadata_op_timeout: 5s,
  shutdown_timeout: 30s,
  min_free_bytes: 1GiB, max_upload_bytes: 10GiB, max_websocket_upload_bytes: 100MiB, page: true,
  upload_expiry: 168h, basic_over_http: false, workers: auto, trusted_proxies: [], cors_origins: [],
  strict_paths: false, trial: false,
  acme_domains: [], acme_email: null, acme_ca_file: null, acme_listen_addr: ":80",
  acme_directory_url: "https://acme-v02.api.letsencrypt.org/directory"}
auth: {admins: [], root_user: null, root_password: null,
  api_keys: [], stored_users: false, restrict_new_users: false}
log: {level: info, format: json}
metrics: {listen_addr: "127.0.0.1:9090"}
backend: {default_backend: localfs, localfs_root_path: /var/lib/callfs, inline_max_size: "0", garbage_delay: 1h,
  tier_below_free: null, s3_cache_path: null, s3_cache_size: 10GiB,
  s3_key_prefix: "", s3_addressing: auto, s3_region: us-east-1, s3_server_side_encryption: "", s3_acl: "",
  internal_proxy_skip_tls_verify: false}
metadata_store: {type: sqlite, pool_size: 8, redis_addr: "localhost:6379", redis_db: 0, redis_key_prefix: "callfs:",
  initial_keep: 0s}
raft: {enabled: false, bind_addr: "127.0.0.1:7000", bootstrap: false, apply_timeout: 10s, forward_timeout: 10s,
  election_timeout: 1s, heartbeat_interval: 100ms, snapshot_interval: 1m, snapshot_threshold: 8192,
  retain_snapshot_count: 2}
dlm: {type: local, redis_addr: "localhost:6379"}
ha: {replication_enabled: false, require_replica_success: false}
instance_discovery: {instance_id: callfs-instance-1, peer_endpoints: {}}
erasure: {enabled: false, data_shards: 4, parity_shards: 2, automatic: false, min_file_size: 1MiB,
  shard_backend: localfs, repair_delay: 15m, scrub_rate: 32MiB, chunk_size: 256KiB, scrub_interval: 24h}
integrity: {verify_reads: true, strict: false, max_backup_age: 48h}
limits: {link_generate_rate: 100, link_generate_burst: 20, download_rate: 10, download_burst: 5, auth_failures: 10,
  max_link_expiry: 8760h, max_retention: 87672h, max_connections: 10000, protect_fresh_history: false,
  protect_history_for: null, memory: auto, queue_timeout: 20s}
auth: {oidc: {issuer: null, client_id: null, client_secret: null, name: single sign-on, scopes: [profile, email],
  create_users: false, name_claim: preferred_username, groups_claim: groups, groups_filter: ["*"],
  allowed_domains: [], allowed_groups: [], userinfo: true}}
webhooks: {allowed_networks: []}
notifications: {urls: [], heartbeat_url: null}
s3: {listen_addr: null, domains: [], region: us-east-1, signature_v2: true, managers_may_lock: false,
  managers_may_publish: false, lifecycle_day: 24h, buckets: [], default_cors_origins: [], external_url: null}
sftp: {listen_addr: null, host_key_files: [], legacy_algorithms: false}
thumbnails: {enabled: true, cache_size: 512MiB}
"""


def test_defaults(folder: Folder) -> None:
    """What isn't configured has the documented value."""
    values = yaml.safe_load(render_config(folder.load().config))
    promised = yaml.safe_load(PROMISED)
    found = {section: {name: values[section][name] for name in keys} for section, keys in promised.items()}
    assert found == promised


def test_paths_beside_the_configuration(folder: Folder) -> None:
    """Database and Raft's folder are beside the configuration unless something else is said."""
    config = folder.load("log: {}").config
    assert config.metadata_store.sqlite_path == folder.path / "callfs.sqlite3"
    assert config.raft.data_dir == folder.path / "raft"
