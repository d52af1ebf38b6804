"""
Defines every configuration key with its type and default.

Each attribute is named after its key. Durations are in seconds, sizes are in bytes, secrets are
:class:`callfs.config.secret.Secret` instances, and paths are absolute once loaded. ``Config()`` holds the built-in
defaults. It has no API keys or secrets, so it does not pass validation.
"""

import math
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, is_dataclass
from operator import attrgetter
from pathlib import Path
from typing import Annotated, Any, get_type_hints

from callfs import patterns
from callfs.account_rules import is_numbered
from callfs.bucket_names import NEW_BUCKET_RULE, is_new_bucket_name
from callfs.config import addresses
from callfs.config.scalars import (
    Address,
    BaseUrl,
    Boolean,
    Choice,
    Duration,
    FilePath,
    Integer,
    IntegerOr,
    ListenAddress,
    Matching,
    Network,
    NetworkAddress,
    Rate,
    SecretText,
    SecretUrl,
    SecretUrls,
    Size,
    SizeOr,
    Text,
)
from callfs.config.secret import Secret
from callfs.config.types import ListOf, MapOf, OneOrMore, Optional, ValueType
from callfs.model import MAX_LINK_SECONDS

KIB, MIB, GIB, TIB = 1024, 1024**2, 1024**3, 1024**4
AUTO = "auto"
TRIAL = "server.trial"

_USER_ID = (r"[A-Za-z0-9._@-]{1,64}", "1 to 64 of A-Z a-z 0-9 . _ @ -")
USER_ID = Matching(*_USER_ID)
# Treated as a secret, in case someone entered an API key instead of a user ID.
USER_ID_OF_KEY = Matching(*_USER_ID, secret=True)
INSTANCE_ID = Matching(r"[A-Za-z0-9._-]{1,64}", "1 to 64 of A-Z a-z 0-9 . _ -")

TRANSPORT_SECURITY = Matching(
    r"max-age=[0-9]+(; ?(includeSubDomains|preload))*",
    "a value like max-age=31536000, or empty for none",
    empty=True,
)

ORIGIN = Matching(r"\*|https?://[a-z0-9.\-\[\]:]+", "an origin like https://app.example.org, in lower case, or *")

DOMAIN = Matching(r"[a-z0-9-]+(\.[a-z0-9-]+)*", "a domain like s3.example.org, in lower case and without a port")

ACME_DOMAIN = Matching(
    r"(?=.{1,253}\Z)([a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?\.)+[a-z]([a-z0-9-]{0,61}[a-z0-9])?",
    "a full host name like files.example.org, in lower-case ASCII; not a wildcard, an IP address or a URL",
)
EMAIL = Matching(r"[A-Za-z0-9._+'=-]+@[A-Za-z0-9-]+(\.[A-Za-z0-9-]+)+", "an address like admin@example.org")
ACME_DIRECTORY_URL = Text(
    "an https:// URL without a user name or query",
    lambda text: text.startswith("https://") and addresses.base_url(text, "https") is not None,
)

PUBLIC_SUFFIX = ":public"
BUCKET = Text(
    f"NAME or NAME{PUBLIC_SUFFIX}, where NAME has {NEW_BUCKET_RULE}",
    lambda text: is_new_bucket_name(text.removesuffix(PUBLIC_SUFFIX)),
)

Flag = Annotated[bool, Boolean()]
Seconds = Annotated[float, Duration()]
MAX_RETENTION_DAYS = 36600
_RETENTION = Duration(allow_zero=True, max_days=MAX_RETENTION_DAYS, is_long=True)
Retention = Annotated[float, _RETENTION]
Keys = tuple[Secret, ...]
OptionalText = Annotated[str | None, Optional(Text())]
OptionalSecret = Annotated[Secret | None, Optional(SecretText())]
ReadableFile = Annotated[Path | None, Optional(FilePath(must_exist=True))]
BackendName = Annotated[str, Choice("localfs", "s3")]


@dataclass(frozen=True, kw_only=True)
class ServerConfig:
    """The ``server`` section: listeners, request limits and timeouts (in seconds)."""

    listen_addr: Annotated[str, ListenAddress()] = ":8443"
    protocol: Annotated[str, Choice("http", "https", "auto")] = "auto"
    external_url: Annotated[str | None, Optional(BaseUrl(scheme_needed=False))] = None
    cert_file: ReadableFile = None
    key_file: ReadableFile = None
    acme_domains: Annotated[tuple[str, ...], ListOf(ACME_DOMAIN)] = ()
    acme_email: Annotated[str | None, Optional(EMAIL)] = None
    acme_directory_url: Annotated[str, ACME_DIRECTORY_URL] = "https://acme-v02.api.letsencrypt.org/directory"
    acme_ca_file: ReadableFile = None
    acme_listen_addr: Annotated[str, ListenAddress()] = ":80"
    hsts: Annotated[str, TRANSPORT_SECURITY] = "max-age=31536000"
    cors_origins: Annotated[tuple[str, ...], ListOf(ORIGIN)] = ()
    enable_quic: Flag = False
    quic_listen_addr: Annotated[str, Address(host_needed=False)] = ":8443"
    read_timeout: Seconds = 30.0
    write_timeout: Seconds = 30.0
    file_op_timeout: Seconds = 10.0
    metadata_op_timeout: Seconds = 5.0
    shutdown_timeout: Annotated[float, Duration(allow_zero=True)] = 30.0
    trusted_proxies: Annotated[tuple[Network, ...], ListOf(NetworkAddress())] = ()
    min_free_bytes: Annotated[int, Size()] = GIB
    purge_below_bytes: Annotated[int | None, Optional(Size())] = None
    max_upload_bytes: Annotated[int, Size(minimum=1)] = 5 * TIB
    max_websocket_upload_bytes: Annotated[int, Size(minimum=1)] = 100 * MIB
    page: Flag = True
    upload_expiry: Seconds = 7 * 86400.0
    basic_over_http: Flag = False
    workers: Annotated[int | str, IntegerOr(AUTO, 1, 64)] = AUTO
    trial: Flag = False


@dataclass(frozen=True, kw_only=True)
class OidcConfig:
    """The keys below ``auth.oidc``: the OpenID Connect provider for signing in to the web UI."""

    issuer: Annotated[str | None, Optional(BaseUrl())] = None
    client_id: OptionalText = None
    client_secret: OptionalSecret = None
    name: Annotated[str, Text()] = "single sign-on"
    scopes: Annotated[tuple[str, ...], ListOf(Matching(r"[!#-\[\]-~]+", "a scope like groups"))] = (
        "profile",
        "email",
    )
    create_users: Flag = False
    name_claim: Annotated[str, Text()] = "preferred_username"
    groups_claim: Annotated[str, Text()] = "groups"
    groups_filter: Annotated[
        tuple[str, ...], ListOf(Text("a pattern like files-* or {staff,admins}", patterns.is_valid))
    ] = ("*",)
    allowed_groups: Annotated[tuple[str, ...], ListOf(Text())] = ()
    allowed_domains: Annotated[
        tuple[str, ...], ListOf(Matching(r"[A-Za-z0-9.-]+", "a domain like example.org"))
    ] = ()
    userinfo: Flag = True


@dataclass(frozen=True, kw_only=True)
class AuthConfig:
    """
    The ``auth`` section: API keys, administrators and secrets.

    If a secret is a list, the first entry is used and all entries are accepted.

    :param numbered_keys: not a setting. A running node fills in the keys of ``api_keys`` by the user that the
        metadata store remembers for them.
    :param store_salt: not a setting either. It is random, the same on all nodes, and unknown to users.
    """

    api_key_users: Annotated[Mapping[str, Keys], MapOf(USER_ID_OF_KEY, OneOrMore(SecretText(bearer=True)))] = field(
        default_factory=dict
    )
    admins: Annotated[tuple[str, ...], ListOf(USER_ID)] = ()
    root_user: Annotated[str | None, Optional(USER_ID)] = None
    root_password: Annotated[Secret | None, Optional(SecretText(bearer=True))] = None
    api_keys: Annotated[Keys, ListOf(SecretText(bearer=True))] = ()
    internal_proxy_secret: Annotated[Keys, Optional(OneOrMore(SecretText(bearer=True)), empty_value=())] = ()
    single_use_link_secret: Annotated[Keys, Optional(OneOrMore(SecretText()), empty_value=())] = ()
    key_secret: Annotated[Keys, Optional(OneOrMore(SecretText()), empty_value=())] = ()
    oidc: OidcConfig = field(default_factory=OidcConfig)
    numbered_keys: Mapping[str, Keys] | None = None
    store_salt: bytes = field(default=b"", repr=False)

    def keys_by_user(self) -> dict[str, Keys]:
        """Return all API keys by user. Without ``numbered_keys``, key n of ``api_keys`` gets ``api-user-<n>``."""
        numbered = self.numbered_keys
        if numbered is None:
            numbered = {f"api-user-{n}": (key,) for n, key in enumerate(self.api_keys)}
        return {**self.named_keys(), **numbered}

    def possible_keys(self, user: str) -> Keys:
        """Return the keys that may be a user's. Only a running node knows whose each key in ``api_keys`` is."""
        return self.api_keys if is_numbered(user) else self.named_keys().get(user, ())

    def single_key_users(self) -> frozenset[str]:
        """Return the users who have exactly one API key."""
        return frozenset(user for user, keys in self.keys_by_user().items() if len(keys) == 1)

    def named_keys(self) -> dict[str, Keys]:
        """Return the keys of the named users. The root password replaces any other keys of the root user."""
        if self.root_user is None or self.root_password is None:
            return dict(self.api_key_users)
        return {**self.api_key_users, self.root_user: (self.root_password,)}

    def administrators(self) -> tuple[str, ...]:
        """Return the user IDs of all administrators, starting with the root user."""
        return self.admins if self.root_user is None else (self.root_user, *self.admins)


@dataclass(frozen=True, kw_only=True)
class LogConfig:
    """The ``log`` section: level, format, slow requests and the audit log."""

    level: Annotated[str, Choice("debug", "info", "warn", "error")] = "info"
    format: Annotated[str, Choice("json", "console")] = "json"
    slow_request: Annotated[float, Duration(allow_zero=True)] = 10.0
    audit_path: Annotated[Path | None, Optional(FilePath())] = None


@dataclass(frozen=True, kw_only=True)
class MetricsConfig:
    """The ``metrics`` section: the listen address. Without one, metrics are not served."""

    listen_addr: Annotated[str | None, Optional(ListenAddress())] = "127.0.0.1:9090"


@dataclass(frozen=True, kw_only=True)
class BackendConfig:
    """The ``backend`` section: content storage on the local disk and in S3."""

    default_backend: BackendName = "localfs"
    localfs_root_path: Annotated[Path | None, Optional(FilePath())] = Path("/var/lib/callfs")
    inline_max_size: Annotated[int | str, SizeOr(AUTO)] = AUTO
    garbage_delay: Annotated[float, Duration(allow_zero=True)] = 3600.0
    tier_below_free: Annotated[int | None, Optional(Size())] = None
    s3_bucket_name: OptionalText = None
    s3_key_prefix: Annotated[str, Text(empty=True)] = ""
    s3_addressing: Annotated[str, Choice("auto", "path", "virtual")] = "auto"
    s3_access_key: OptionalSecret = None
    s3_secret_key: OptionalSecret = None
    s3_region: Annotated[str, Text()] = "us-east-1"
    s3_endpoint: Annotated[str | None, Optional(BaseUrl())] = None
    s3_server_side_encryption: Annotated[str, Choice("AES256", "aws:kms", "")] = ""
    s3_acl: Annotated[str, Text(empty=True)] = ""
    s3_kms_key_id: OptionalText = None
    s3_labels: Flag = False
    s3_cache_path: Annotated[Path | None, Optional(FilePath())] = None
    s3_cache_size: Annotated[int, Size(minimum=MIB)] = 10 * GIB
    internal_proxy_skip_tls_verify: Flag = False
    internal_proxy_ca_file: ReadableFile = None


@dataclass(frozen=True, kw_only=True)
class MetadataStoreConfig:
    """The ``metadata_store`` section: the store for names, owners and links."""

    type: Annotated[str, Choice("sqlite", "postgres", "redis", "raft")] = "sqlite"
    sqlite_path: Annotated[Path, FilePath()] = Path("callfs.sqlite3")
    dsn: OptionalSecret = None
    pool_size: Annotated[int, Integer(1, 1000)] = 8
    redis_addr: Annotated[str, Address()] = "localhost:6379"
    redis_username: Annotated[str | None, Optional(Text())] = None
    redis_password: OptionalSecret = None
    redis_tls: Flag = False
    redis_ca_file: ReadableFile = None
    redis_db: Annotated[int, Integer(0, 65535)] = 0
    redis_key_prefix: Annotated[str, Text(empty=True)] = "callfs:"
    # This is no setting; see callfs.migrations.config.
    default_keep: float = 7 * 86400.0


@dataclass(frozen=True, kw_only=True)
class RaftConfig:
    """The ``raft`` section: metadata replication among the nodes."""

    enabled: Flag = False
    node_id: Annotated[str | None, Optional(INSTANCE_ID)] = None
    bind_addr: Annotated[str, Address()] = "127.0.0.1:7000"
    advertise_addr: Annotated[str | None, Optional(Address())] = None
    data_dir: Annotated[Path, FilePath()] = Path("raft")
    bootstrap: Flag = False
    peers: Annotated[Mapping[str, str], MapOf(INSTANCE_ID, Address())] = field(default_factory=dict)
    api_peer_endpoints: Annotated[Mapping[str, str], MapOf(INSTANCE_ID, BaseUrl())] = field(default_factory=dict)
    apply_timeout: Seconds = 10.0
    forward_timeout: Seconds = 10.0
    election_timeout: Seconds = 1.0
    heartbeat_interval: Seconds = 0.1
    snapshot_interval: Seconds = 60.0
    snapshot_threshold: Annotated[int, Integer(1)] = 8192
    retain_snapshot_count: Annotated[int, Integer(1)] = 2
    tls_cert_file: ReadableFile = None
    tls_key_file: ReadableFile = None
    tls_ca_file: ReadableFile = None
    tls_ca_key_file: ReadableFile = None


@dataclass(frozen=True, kw_only=True)
class DlmConfig:
    """The ``dlm`` section: the lock service."""

    type: Annotated[str, Choice("local", "redis", "raft")] = "local"
    redis_addr: Annotated[str, Address()] = "localhost:6379"
    redis_username: Annotated[str | None, Optional(Text())] = None
    redis_password: OptionalSecret = None
    redis_tls: Flag = False
    redis_ca_file: ReadableFile = None


@dataclass(frozen=True, kw_only=True)
class HaConfig:
    """The ``ha`` section: replication of every file to a second backend."""

    replication_enabled: Flag = False
    replica_backend: Annotated[str | None, Optional(Choice("localfs", "s3"))] = None
    require_replica_success: Flag = False


@dataclass(frozen=True, kw_only=True)
class InstanceDiscoveryConfig:
    """The ``instance_discovery`` section: this node's ID, URL and zone, and the URLs of its peers."""

    instance_id: Annotated[str, INSTANCE_ID] = "callfs-instance-1"
    peer_endpoints: Annotated[Mapping[str, str], MapOf(INSTANCE_ID, BaseUrl())] = field(default_factory=dict)
    listen_addr: Annotated[str | None, Optional(ListenAddress())] = None
    advertise_url: Annotated[str | None, Optional(BaseUrl(scheme_needed=False))] = None
    zone: Annotated[str | None, Optional(INSTANCE_ID)] = None


@dataclass(frozen=True, kw_only=True)
class ErasureConfig:
    """The ``erasure`` section: erasure coding of files into shards."""

    enabled: Flag = False
    data_shards: Annotated[int, Integer(1, 255)] = 4
    parity_shards: Annotated[int, Integer(1, 255)] = 2
    automatic: Flag = False
    min_file_size: Annotated[int, Size()] = MIB
    shard_backend: BackendName = "localfs"
    write_parity: Annotated[int | None, Optional(Integer(1, 255))] = None
    chunk_size: Annotated[int, Size(minimum=1)] = 256 * KIB
    repair_delay: Seconds = 900.0
    scrub_rate: Annotated[int, Size(minimum=1)] = 32 * MIB
    scrub_interval: Seconds = 30 * 86400.0


@dataclass(frozen=True, kw_only=True)
class IntegrityConfig:
    """The ``integrity`` section: verification of content as it is read, and the age of backups."""

    verify_reads: Flag = True
    max_backup_age: Annotated[float, Duration(allow_zero=True, is_long=True)] = 48 * 3600.0


@dataclass(frozen=True, kw_only=True)
class EncryptionConfig:
    """The ``encryption`` section. The metadata store records whether encryption is enabled."""

    key_file: Annotated[Path | None, Optional(FilePath())] = None


@dataclass(frozen=True, kw_only=True)
class LimitsConfig:
    """The ``limits`` section. Rates are per client address per second."""

    link_generate_rate: Annotated[float, Rate()] = 100.0
    link_generate_burst: Annotated[int, Integer(1)] = 20
    download_rate: Annotated[float, Rate()] = 10.0
    download_burst: Annotated[int, Integer(1)] = 5
    max_link_expiry: Seconds = float(MAX_LINK_SECONDS)
    max_retention: Retention = 3653 * 86400.0
    protect_history_for: Annotated[float | None, Optional(_RETENTION)] = None
    auth_failures: Annotated[int, Integer(1)] = 10
    max_connections: Annotated[int, Integer(1)] = 10000
    memory: Annotated[int | str, SizeOr(AUTO, minimum=256 * MIB)] = AUTO
    queue_timeout: Seconds = 20.0


@dataclass(frozen=True, kw_only=True)
class WebhooksConfig:
    """The ``webhooks`` section: the private networks that webhooks may be sent to."""

    allowed_networks: Annotated[tuple[Network, ...], ListOf(NetworkAddress())] = ()


@dataclass(frozen=True, kw_only=True)
class NotificationsConfig:
    """The ``notifications`` section: the receivers of messages about the status, and an outside monitor."""

    urls: Annotated[tuple[Secret, ...], SecretUrls("an Apprise URL like ntfys://ntfy.example.org/TOPIC")] = ()
    heartbeat_url: Annotated[Secret | None, Optional(SecretUrl("https?", "an http:// or https:// URL"))] = None


@dataclass(frozen=True, kw_only=True)
class S3Config:
    """The ``s3`` section: the S3 API. Without a listen address, it is not served."""

    listen_addr: Annotated[str | None, Optional(ListenAddress())] = None
    external_url: Annotated[str | None, Optional(BaseUrl())] = None
    domains: Annotated[tuple[str, ...], ListOf(DOMAIN)] = ()
    region: Annotated[str, Matching(r"[A-Za-z0-9_-]{1,64}", "a name like us-east-1")] = "us-east-1"
    buckets: Annotated[tuple[str, ...], ListOf(BUCKET)] = ()
    default_cors_origins: Annotated[tuple[str, ...], ListOf(ORIGIN)] = ()
    signature_v2: Flag = True
    managers_may_lock: Flag = False
    managers_may_publish: Flag = False
    lifecycle_day: Seconds = 86400.0


@dataclass(frozen=True, kw_only=True)
class SftpConfig:
    """The ``sftp`` section: the SFTP server. Without a listen address, it is not served."""

    listen_addr: Annotated[str | None, Optional(ListenAddress())] = None
    host_key_files: Annotated[tuple[Path, ...], ListOf(FilePath())] = ()
    legacy_algorithms: Flag = False


@dataclass(frozen=True, kw_only=True)
class ThumbnailsConfig:
    """The ``thumbnails`` section: thumbnails of images, and the size of the node's cache for them."""

    enabled: Flag = True
    cache_size: Annotated[int, Size()] = 512 * MIB


@dataclass(frozen=True, kw_only=True)
class Config:
    """The complete configuration, with one attribute per section."""

    server: ServerConfig = field(default_factory=ServerConfig)
    auth: AuthConfig = field(default_factory=AuthConfig)
    log: LogConfig = field(default_factory=LogConfig)
    metrics: MetricsConfig = field(default_factory=MetricsConfig)
    backend: BackendConfig = field(default_factory=BackendConfig)
    metadata_store: MetadataStoreConfig = field(default_factory=MetadataStoreConfig)
    raft: RaftConfig = field(default_factory=RaftConfig)
    dlm: DlmConfig = field(default_factory=DlmConfig)
    ha: HaConfig = field(default_factory=HaConfig)
    instance_discovery: InstanceDiscoveryConfig = field(default_factory=InstanceDiscoveryConfig)
    erasure: ErasureConfig = field(default_factory=ErasureConfig)
    integrity: IntegrityConfig = field(default_factory=IntegrityConfig)
    limits: LimitsConfig = field(default_factory=LimitsConfig)
    webhooks: WebhooksConfig = field(default_factory=WebhooksConfig)
    notifications: NotificationsConfig = field(default_factory=NotificationsConfig)
    s3: S3Config = field(default_factory=S3Config)
    sftp: SftpConfig = field(default_factory=SftpConfig)
    thumbnails: ThumbnailsConfig = field(default_factory=ThumbnailsConfig)
    encryption: EncryptionConfig = field(default_factory=EncryptionConfig)

    @property
    def tls(self) -> bool:
        """Whether the server uses TLS: the protocol is ``https``, or is ``auto`` with a certificate or ACME."""
        server = self.server
        has_both = server.cert_file is not None and server.key_file is not None
        return server.protocol == "https" or (server.protocol == "auto" and (has_both or bool(server.acme_domains)))

    @property
    def active_notifications(self) -> NotificationsConfig:
        """The receivers that may be contacted. A trial keeps the original's for its promotion, and uses none."""
        return NotificationsConfig() if self.server.trial else self.notifications

    @property
    def acme_path(self) -> Path | None:
        """The private directory of the ACME account and certificate, or ``None`` without ACME or a local disk."""
        directory = self.backend.localfs_root_path or (self.metadata_path and self.metadata_path.parent)
        return directory / ".acme" if directory and self.server.acme_domains else None

    @property
    def local_cert_file(self) -> Path | None:
        """The certificate that the node presents to local commands. With ACME, the file also holds its key."""
        return self.server.cert_file if self.acme_path is None else self.acme_path / "local.pem"

    def child_process_count(self, workers: int) -> int:
        """Return the number of processes besides the main one: the workers, plus one for HTTP/3 if enabled."""
        return 0 if workers == 1 else workers + (self.server.enable_quic and self.tls)

    @property
    def external_url(self) -> str:
        """The base URL for links and manifests, with a scheme and without a trailing slash."""
        scheme = "https" if self.tls else "http"
        given = addresses.base_url(self.server.external_url, scheme) if self.server.external_url else None
        if given is None and self.server.acme_domains:
            address = addresses.tcp_address(self.server.listen_addr)
            port = "" if address is None or address.port == 443 else f":{address.port}"
            return f"https://{self.server.acme_domains[0]}{port}"
        return given or addresses.default_base_url(self.server.listen_addr, scheme)

    @property
    def advertise_url(self) -> str:
        """The URL at which other nodes reach this one. Defaults to the URL that clients use."""
        given = self.instance_discovery.advertise_url
        return addresses.base_url(given, "https" if self.peer_tls else "http") or "" if given else self.external_url

    @property
    def peer_tls(self) -> bool:
        """Whether other nodes reach this one with TLS."""
        return self.tls or self.instance_discovery.listen_addr is not None

    @property
    def is_url_guessed(self) -> bool:
        """Whether :attr:`advertise_url` fell back to ``localhost`` because no URL is configured."""
        guessed = addresses.default_base_url(self.server.listen_addr, "http")
        given = self.instance_discovery.advertise_url or self.server.external_url
        return given is None and not self.server.acme_domains and addresses.is_localhost(guessed)

    @property
    def raft_metadata(self) -> bool:
        """Whether Raft is in use, either through ``raft.enabled`` or through ``metadata_store.type``."""
        return self.raft.enabled or self.metadata_store.type == "raft"

    @property
    def raft_node_id(self) -> str:
        """The value of ``raft.node_id``, which defaults to the instance ID."""
        return self.raft.node_id or self.instance_discovery.instance_id

    @property
    def raft_advertise_addr(self) -> str:
        """The value of ``raft.advertise_addr``, which defaults to ``raft.bind_addr``."""
        return self.raft.advertise_addr or self.raft.bind_addr

    @property
    def metadata_path(self) -> Path | None:
        """The local file or directory that holds the metadata, or ``None`` if a database server holds it."""
        if self.raft_metadata:
            return self.raft.data_dir
        return self.metadata_store.sqlite_path if self.metadata_store.type == "sqlite" else None

    @property
    def inline_max_bytes(self) -> int:
        """The value of ``backend.inline_max_size``, with ``auto`` resolved."""
        if self.backend.inline_max_size != AUTO:
            return int(self.backend.inline_max_size)
        # Inline content gets no replica on a backend, and a node cannot see the free space of a database server.
        if self.ha.replication_enabled or self.metadata_path is None:
            return 0
        return 4 * KIB if self.raft_metadata else 16 * KIB

    @property
    def default_keep_seconds(self) -> int:
        """The ``keep`` of a root that has none of its own, within ``limits.max_retention``."""
        return math.ceil(min(self.metadata_store.default_keep, self.limits.max_retention))

    def data_paths(self) -> tuple[Path, ...]:
        """Return the local files and directories that hold data."""
        return tuple(path for path in (self.metadata_path, self.backend.localfs_root_path) if path is not None)

    def secrets(self) -> tuple[str, ...]:
        """Return every secret in plain text, for redaction from logs."""
        # An S3 access key is a name, often one like "callfs" that appears in many log lines.
        values = [value for name, value in self.items() if name != "backend.s3_access_key"]
        return tuple(dict.fromkeys(secret.reveal() for value in values for secret in _secrets_in(value)))

    def items(self) -> Iterator[tuple[str, Any]]:
        """Yield every full key with its value."""
        return ((key, attrgetter(key)(self)) for key in VALUE_TYPES)


def _secrets_in(value: object) -> Iterator[Secret]:
    if isinstance(value, Secret):
        yield value
    elif isinstance(value, Mapping):
        for entry in value.values():
            yield from _secrets_in(entry)
    elif isinstance(value, tuple):
        for entry in value:
            yield from _secrets_in(entry)


SECTIONS: Mapping[str, type] = get_type_hints(Config)


def _value_types(cls: Any = Config, prefix: str = "") -> Iterator[tuple[str, ValueType]]:
    for name, hint in get_type_hints(cls, include_extras=True).items():
        if is_dataclass(hint):
            yield from _value_types(hint, f"{prefix}{name}.")
        elif hasattr(hint, "__metadata__"):
            yield prefix + name, next(extra for extra in hint.__metadata__ if isinstance(extra, ValueType))


VALUE_TYPES: Mapping[str, ValueType] = dict(_value_types())
"""The value type of every full key, in the order of the configuration reference."""

GROUPS = frozenset(key.rpartition(".")[0] for key in VALUE_TYPES)
"""The sections, and the maps of keys inside them, such as ``auth.oidc``."""
