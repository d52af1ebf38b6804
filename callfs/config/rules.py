"""Validates the configuration as a whole: cross-key rules, and options that have no effect."""

import hmac
import re
from collections.abc import Callable, Container, Iterator, Mapping
from itertools import combinations
from operator import attrgetter

from callfs.config.addresses import addresses_conflict, is_secure_url
from callfs.config.schema import AUTO, PUBLIC_SUFFIX, BackendConfig, Config
from callfs.config.secret import MIN_SECRET_LENGTH, Secret
from callfs.config.sources import Problem
from callfs.model import INTERNAL_USER, MAX_INLINE_BYTES, MAX_LINK_SECONDS, MAX_SHARDS, ROOT_USER

_LISTEN_KEYS = (
    "server.listen_addr",
    "metrics.listen_addr",
    "s3.listen_addr",
    "sftp.listen_addr",
    "instance_discovery.listen_addr",
    "server.acme_listen_addr",
)
EXAMPLE_API_KEYS = frozenset(("default-api-key",))
EXAMPLE_INTERNAL_SECRETS = frozenset(("change-me-internal-secret",))
EXAMPLE_LINK_SECRETS = frozenset(("change-me-link-secret",))
"""The maximum number of workers with ``workers: auto``. It is capped because all writes go through one process."""
SERVER_STORE_TYPES = ("postgres", "redis")
RESERVED_USERS = frozenset((ROOT_USER, INTERNAL_USER))
_NUMBERED_USER = re.compile(r"api-user-[0-9]+")
_USED_WHEN: Mapping[str, tuple[str, Callable[[Config], bool]]] = {
    "server.quic_listen_addr": ("server.enable_quic is true", lambda config: config.server.enable_quic),
    "server.acme_": ("server.acme_domains is set", lambda config: bool(config.server.acme_domains)),
    "auth.oidc.": ("auth.oidc.issuer is set", lambda config: config.auth.oidc.issuer is not None),
    "backend.s3_": ("backend.s3_bucket_name is set", lambda config: config.backend.s3_bucket_name is not None),
    "metadata_store.dsn": (
        "metadata_store.type is postgres",
        lambda config: config.metadata_store.type == "postgres",
    ),
    "metadata_store.pool_size": (
        "metadata_store.type is postgres or redis",
        lambda config: config.metadata_store.type in ("postgres", "redis"),
    ),
    "metadata_store.redis_key_prefix": (
        "metadata_store.type or dlm.type is redis",
        lambda config: "redis" in (config.metadata_store.type, config.dlm.type),
    ),
    "metadata_store.redis_": (
        "metadata_store.type is redis",
        lambda config: config.metadata_store.type == "redis",
    ),
    "raft.": ("metadata_store.type is raft", lambda config: config.raft_metadata),
    "dlm.redis_": ("dlm.type is redis", lambda config: config.dlm.type == "redis"),
    "ha.replica_backend": ("ha.replication_enabled is true", lambda config: config.ha.replication_enabled),
    "erasure.min_file_size": ("erasure.automatic is true", lambda config: config.erasure.automatic),
    "s3.": ("s3.listen_addr is set", lambda config: config.s3.listen_addr is not None),
    "sftp.": ("sftp.listen_addr is set", lambda config: config.sftp.listen_addr is not None),
    # The other erasure settings also apply to replicas, or to the shards that a policy asks for.
    "erasure.data_shards": ("erasure.enabled is true", lambda config: config.erasure.enabled),
    "erasure.parity_shards": ("erasure.enabled is true", lambda config: config.erasure.enabled),
}
"""The condition under which each key or key prefix has an effect. The first match applies."""

_EXEMPT_FROM_UNUSED_WARNING = ("raft.data_dir", "s3.buckets")
"""
Keys that are exempt from the unused-option warning. The first is only a location, and its default is relative to a
directory that is not known here. The buckets are directories, which all front ends serve.
"""

_SEPARATE_SERVER = "with metadata_store.type: sqlite each node is a separate server"
_FORM_A_CLUSTER = (
    "For a cluster, run 'callfs cluster init' (with --convert if the node has data), or give all nodes one "
    "PostgreSQL or Redis store"
)


def unused_option_warnings(config: Config, implied: Container[str]) -> Iterator[str]:
    """Yield a warning for each key that differs from its default but has no effect, unless it is implied."""
    defaults = dict(Config().items())
    for key, value in config.items():
        if key in _EXEMPT_FROM_UNUSED_WARNING or key in implied or value == defaults[key]:
            continue
        condition, used = next((found for start, found in _USED_WHEN.items() if key.startswith(start)), ("", None))
        if used is not None and not used(config):
            yield f"{key}: has no effect unless {condition}"


def unsupported_options(config: Config, sources: Mapping[str, str]) -> list[Problem]:
    """
    Reject option values that work in other software but that CallFS handles differently.

    :param sources: the source of each full key. Keys that were left at their defaults are omitted.
    """
    problems = []
    for key, value in config.items():
        if key in sources and key in _LISTEN_KEYS and str(value).startswith("ssl:"):
            message = "use an address without ssl: here, and set the certificate in server.cert_file and key_file"
            problems.append(Problem(key, message, sources[key]))
    return problems


def rule_problems(config: Config) -> list[Problem]:
    """Return the rule violations in ``config``. The problems do not have their sources yet."""
    return [problem for rule in _RULES for problem in rule(config)]


def rule_warnings(config: Config, implied: Container[str]) -> list[str]:
    """Return warnings about settings that are allowed but discouraged."""
    # Omit the name, in case someone entered an API key instead of a user ID.
    warnings = [
        f"auth.admins[{i}]: this user has no key"
        for i, user in enumerate(config.auth.admins)
        if not _may_have_key(config, user)
    ]
    if config.is_url_guessed and has_peers(config):
        warnings.append(guessed_url_warning(config))
    return [*warnings, *unused_option_warnings(config, implied)]


def contradictions(config: Config) -> Iterator[str]:
    """Yield a warning if Raft has peers, but this node's metadata cannot be shared."""
    if _others_with_sqlite(config, config.raft.peers):
        yield f"raft.peers: names other nodes, but {_SEPARATE_SERVER}. Remove the setting. {_FORM_A_CLUSTER}"


def unknown_peer_warnings(config: Config, registered: Container[str]) -> list[str]:
    """
    Return a warning for each peer endpoint whose node an SQLite store does not know, and cannot be shared with.

    :param registered: the IDs of the nodes in the store. In a restored copy of a cluster's store, their endpoints
        keep the copy from deleting the original's content.
    """
    return [
        f"instance_discovery.peer_endpoints.{node}: no such node is registered, and {_SEPARATE_SERVER}. Correct "
        f"the ID, or remove this entry. {_FORM_A_CLUSTER}"
        for node in _others_with_sqlite(config, config.instance_discovery.peer_endpoints)
        if node not in registered
    ]


def _others_with_sqlite(config: Config, nodes: Mapping[str, str]) -> list[str]:
    if config.metadata_store.type != "sqlite" or config.raft_metadata:
        return []
    return sorted(nodes.keys() - {config.instance_discovery.instance_id, config.raft_node_id})


def _may_have_key(config: Config, user: str) -> bool:
    if _NUMBERED_USER.fullmatch(user):
        return bool(config.auth.api_keys)  # only the metadata store knows their numbers
    return user in config.auth.named_keys()


def has_peers(config: Config) -> bool:
    """Return whether the configuration indicates that there are, or will be, other nodes."""
    named = config.instance_discovery.peer_endpoints.keys() - {config.instance_discovery.instance_id}
    return config.raft_metadata or bool(named) or config.dlm.type == "redis"


def guessed_url_warning(config: Config) -> str:
    """Return the warning for a node that advertises itself to others as ``localhost``."""
    return (
        f"server.external_url isn't set: other nodes and link recipients are given {config.advertise_url}, which "
        "points to their own machine. Set it to the URL at which they reach this node, for instance "
        f"{'https' if config.tls else 'http'}://<its address>:8443"
    )


def _users(config: Config) -> Iterator[Problem]:
    for user in config.auth.api_key_users:
        if user in RESERVED_USERS or _NUMBERED_USER.fullmatch(user):
            yield Problem(f"auth.api_key_users.{user}", "this user id is reserved: choose another")
    for i, user in enumerate(config.auth.admins):
        if user in RESERVED_USERS:
            yield Problem(f"auth.admins[{i}]", f"{user} already has all permissions: remove it")


def _root_user(config: Config) -> Iterator[Problem]:
    user, password = config.auth.root_user, config.auth.root_password
    if user is None and password is not None:
        yield Problem("auth.root_user", "missing: set CALLFS_ROOT_USER together with CALLFS_ROOT_PASSWORD")
    if user is not None and password is None:
        yield Problem(
            "auth.root_password",
            f"missing: set CALLFS_ROOT_PASSWORD to a secret of at least {MIN_SECRET_LENGTH} characters, together "
            "with CALLFS_ROOT_USER",
        )
    if user is not None and (user in RESERVED_USERS or _NUMBERED_USER.fullmatch(user)):
        yield Problem("auth.root_user", f"the user id {user} is reserved: choose another, such as admin")
    if user is not None and user in config.auth.api_key_users and user not in config.auth.admins:
        yield Problem("auth.admins", root_promotion_text(user))


def root_promotion_text(user: str) -> str:
    """Return the refusal of a root user who has the name of an ordinary user in the configuration."""
    return (
        f"{user} is not an administrator, but would become one as the root user, with all their stored keys and "
        f"sessions: choose another name in CALLFS_ROOT_USER, or add {user} to auth.admins"
    )


def _buckets(config: Config) -> Iterator[Problem]:
    for name in dict.fromkeys(config.s3.buckets):
        if name + PUBLIC_SUFFIX in config.s3.buckets:
            yield Problem("s3.buckets", f"{name} is listed both with and without {PUBLIC_SUFFIX}: remove one")


def _named_keys(config: Config) -> Iterator[tuple[str, Secret]]:
    """Yield every API key with the full key of the option that contains it."""
    for user, keys in config.auth.api_key_users.items():
        for i, key in enumerate(() if user == config.auth.root_user else keys):
            yield f"auth.api_key_users.{user}" + (f"[{i}]" if len(keys) > 1 else ""), key
    for i, key in enumerate(config.auth.api_keys):
        yield f"auth.api_keys[{i}]", key
    if config.auth.root_password is not None:
        yield "auth.root_password", config.auth.root_password


def _api_keys(config: Config) -> Iterator[Problem]:
    first: dict[Secret, str] = {}
    for name, key in _named_keys(config):
        yield from _strength(name, key, EXAMPLE_API_KEYS)
        if key in first:
            yield Problem(name, f"the same key as {first[key]}: every key must be unique")
        first.setdefault(key, name)
    if not first and config.auth.root_user is None:
        yield Problem(
            "auth.api_key_users", "no API key: nobody could authenticate; add at least one entry, user id: key"
        )


def _secrets(config: Config) -> Iterator[Problem]:
    for key, secrets, examples in (
        ("auth.internal_proxy_secret", config.auth.internal_proxy_secret, EXAMPLE_INTERNAL_SECRETS),
        ("auth.single_use_link_secret", config.auth.single_use_link_secret, EXAMPLE_LINK_SECRETS),
        ("auth.key_secret", config.auth.key_secret, frozenset[str]()),
    ):
        if not secrets and key != "auth.key_secret":
            yield Problem(key, f"missing: a secret of at least {MIN_SECRET_LENGTH} characters is needed")
        for i, secret in enumerate(secrets):
            yield from _strength(f"{key}[{i}]" if len(secrets) > 1 else key, secret, examples)
    keys = {key: name for name, key in _named_keys(config)}
    for key, secrets in (
        ("auth.internal_proxy_secret", config.auth.internal_proxy_secret),
        ("auth.key_secret", config.auth.key_secret),
    ):
        for secret in secrets:
            if secret in keys:
                yield Problem(key, f"also an API key ({keys[secret]}): it must be a different secret")


def _strength(name: str, secret: Secret, examples: frozenset[str]) -> Iterator[Problem]:
    if any(hmac.compare_digest(secret.reveal().encode(), known.encode()) for known in examples):
        yield Problem(
            name,
            "a publicly known example value from the documentation: choose your own secret "
            f"of at least {MIN_SECRET_LENGTH} characters",
        )
    elif len(secret) < MIN_SECRET_LENGTH:
        yield Problem(name, f"too short: at least {MIN_SECRET_LENGTH} characters are needed")


def _oidc(config: Config) -> Iterator[Problem]:
    oidc = config.auth.oidc
    if oidc.issuer is None:
        return
    if not is_secure_url(oidc.issuer):
        yield Problem("auth.oidc.issuer", "must start with https://, unless the provider runs on this machine")
    if oidc.client_id is None:
        yield Problem("auth.oidc.client_id", "missing: needed with auth.oidc.issuer")
    if not config.server.page:
        yield Problem("auth.oidc.issuer", "signing in needs the web UI: remove this, or set server.page: true")


def _link_expiry(config: Config) -> Iterator[Problem]:
    if not 1 <= config.limits.max_link_expiry <= MAX_LINK_SECONDS:
        yield Problem("limits.max_link_expiry", "must be from 1s to 365d")


def _certificates(config: Config) -> Iterator[Problem]:
    server = config.server
    reason = "with HTTP/3" if server.enable_quic else "with server.protocol: https"
    needed = server.enable_quic or server.protocol == "https"
    for key, own, other in (
        ("server.cert_file", server.cert_file, server.key_file),
        ("server.key_file", server.key_file, server.cert_file),
    ):
        if server.acme_domains:
            if own is not None:
                yield Problem(key, "cannot be used with server.acme_domains: remove one of them")
        elif own is None and (needed or other is not None):
            yield Problem(
                key, f"missing: needed {reason if needed else 'because certificate and key must be set together'}"
            )
    if server.enable_quic and server.protocol == "http":
        yield Problem(
            "server.enable_quic", "HTTP/3 is advertised over HTTPS, so it cannot be used with server.protocol: http"
        )


def _acme(config: Config) -> Iterator[Problem]:
    server, key = config.server, "server.acme_domains"
    if not server.acme_domains:
        return
    if has_peers(config) and config.instance_discovery.listen_addr is None:
        yield Problem(
            key,
            "works only on a single node, or with instance_discovery.listen_addr: run 'callfs cluster init "
            "--convert', or use server.cert_file or a reverse proxy",
        )
    elif config.acme_path is None:
        yield Problem(key, "needs a directory for the certificate: set backend.localfs_root_path")
    if server.protocol == "http":
        yield Problem(key, "cannot be used with server.protocol: http: remove one of them")
    elif not config.external_url.startswith("https://"):
        yield Problem("server.external_url", "must start with https:// if server.acme_domains is set")


def _raft_certificates(config: Config) -> Iterator[Problem]:
    raft = config.raft
    files = {"cert": raft.tls_cert_file, "key": raft.tls_key_file, "ca": raft.tls_ca_file}
    if raft.tls_ca_key_file is not None and not config.peer_tls:
        yield Problem("raft.tls_ca_key_file", "needs HTTPS, because joining nodes receive the cluster's secrets")
    if any(files.values()) or raft.tls_ca_key_file is not None:
        for name, path in files.items():
            if path is None:
                yield Problem(f"raft.tls_{name}_file", "missing: mutual TLS needs certificate, key and CA")


def _peer_listener(config: Config) -> Iterator[Problem]:
    discovery, key = config.instance_discovery, "instance_discovery.listen_addr"
    if discovery.listen_addr is None:
        return
    if not config.raft_metadata or config.raft.tls_cert_file is None:
        yield Problem(key, "needs metadata_store.type: raft, and the certificate in raft.tls_cert_file")
    if discovery.advertise_url is None or not config.advertise_url.startswith("https://"):
        yield Problem(key, "needs the HTTPS URL of this port in instance_discovery.advertise_url")


def _listen_addresses(config: Config) -> Iterator[Problem]:
    """Check that no two listeners conflict."""
    keys = [key for key in _LISTEN_KEYS if key != "server.acme_listen_addr" or config.server.acme_domains]
    addresses = [(key, address) for key in keys if (address := attrgetter(key)(config))]
    for (first_key, first), (key, address) in combinations(addresses, 2):
        if addresses_conflict(first, address):
            advice = "" if key == "server.acme_listen_addr" else ", or leave it empty"
            yield Problem(key, f"conflicts with {first_key}: choose another port{advice}")


def _backends(config: Config) -> Iterator[Problem]:
    backend = config.backend
    for key, name in (
        ("backend.default_backend", backend.default_backend),
        ("ha.replica_backend", config.ha.replica_backend),
        ("erasure.shard_backend", config.erasure.shard_backend if config.erasure.enabled else None),
    ):
        if name == "s3" and backend.s3_bucket_name is None:
            yield Problem(key, "s3 needs backend.s3_bucket_name")
        if name == "localfs" and backend.localfs_root_path is None:
            yield Problem(key, "localfs needs backend.localfs_root_path")
    if backend.tier_below_free and None in (backend.s3_bucket_name, backend.localfs_root_path):
        yield Problem("backend.tier_below_free", "needs backend.s3_bucket_name and backend.localfs_root_path")
    if backend.s3_cache_path is not None and backend.s3_bucket_name is None:
        yield Problem("backend.s3_cache_path", "needs backend.s3_bucket_name")
    if backend.s3_cache_path is None and backend.s3_cache_size != BackendConfig.s3_cache_size:
        yield Problem("backend.s3_cache_size", "needs backend.s3_cache_path")
    if (backend.s3_access_key is None) != (backend.s3_secret_key is None):
        missing = "backend.s3_access_key" if backend.s3_access_key is None else "backend.s3_secret_key"
        yield Problem(missing, "missing: access key and secret key must be set together")
    if backend.s3_kms_key_id is not None and backend.s3_server_side_encryption != "aws:kms":
        yield Problem("backend.s3_kms_key_id", "needs backend.s3_server_side_encryption: aws:kms")


def _inline_size(config: Config) -> Iterator[Problem]:
    if config.inline_max_bytes > MAX_INLINE_BYTES:
        yield Problem(
            "backend.inline_max_size", "exceeds the maximum of 64KiB: larger files must be stored on a backend"
        )


def _replication(config: Config) -> Iterator[Problem]:
    ha = config.ha
    if ha.replication_enabled and ha.replica_backend is None:
        yield Problem("ha.replica_backend", "missing: ha.replication_enabled needs it")
    if ha.replica_backend == config.backend.default_backend:
        yield Problem(
            "ha.replica_backend", "the same as backend.default_backend: replicas must be on a different backend"
        )
    if ha.require_replica_success and not ha.replication_enabled:
        yield Problem("ha.require_replica_success", "needs ha.replication_enabled: true")


def _stores(config: Config) -> Iterator[Problem]:
    store = config.metadata_store
    if store.type == "postgres" and store.dsn is None:
        yield Problem("metadata_store.dsn", "missing: metadata_store.type: postgres needs it")
    if config.raft.enabled and store.type not in ("raft", "sqlite"):
        yield Problem(
            "raft.enabled",
            f"raft stores the metadata itself, so it cannot be used with metadata_store.type: {store.type}",
        )
    if config.dlm.type == "raft" and not config.raft_metadata:
        yield Problem("dlm.type", "raft needs metadata_store.type: raft")


def _workers(config: Config) -> Iterator[Problem]:
    store, workers = config.metadata_store, config.server.workers
    if store.type not in SERVER_STORE_TYPES or workers in (1, AUTO):
        return
    others = config.child_process_count(int(workers)) - int(workers) + 1
    if int(workers) + others > store.pool_size:
        message = "each worker and the main process need one of the connections in metadata_store.pool_size"
        yield Problem(
            "server.workers",
            f"{message}: use at most {store.pool_size - others} workers, or increase the pool size",
        )


def _raft(config: Config) -> Iterator[Problem]:
    raft = config.raft
    # Round before comparing, because 0.1 * 3 exceeds 0.3 in floating point.
    if round(raft.heartbeat_interval * 3, 9) > round(raft.election_timeout, 9):
        yield Problem("raft.heartbeat_interval", "longer than a third of raft.election_timeout")
    if config.raft_metadata:
        for node in raft.api_peer_endpoints.keys() - raft.peers.keys() - {config.raft_node_id}:
            yield Problem(f"raft.api_peer_endpoints.{node}", "no such node in raft.peers")


def _erasure(config: Config) -> Iterator[Problem]:
    erasure = config.erasure
    if erasure.data_shards + erasure.parity_shards > MAX_SHARDS:
        message = f"together with erasure.parity_shards, exceeds the maximum of {MAX_SHARDS}"
        yield Problem("erasure.data_shards", message)
    if erasure.automatic and not erasure.enabled:
        yield Problem("erasure.automatic", "needs erasure.enabled: true")


def _trial(config: Config) -> Iterator[Problem]:
    is_alone = config.metadata_store.type == "sqlite" and not has_peers(config)
    if config.server.trial and not (is_alone and config.backend.localfs_root_path):
        yield Problem(
            "server.trial",
            "needs a single node with SQLite, local locks and a data directory, because the original may use any "
            "other database, lock service or peer: remove those from metadata_store, raft, dlm and "
            "instance_discovery",
        )


_RULES: tuple[Callable[[Config], Iterator[Problem]], ...] = (
    _users,
    _root_user,
    _buckets,
    _api_keys,
    _secrets,
    _oidc,
    _link_expiry,
    _certificates,
    _acme,
    _raft_certificates,
    _peer_listener,
    _listen_addresses,
    _backends,
    _inline_size,
    _replication,
    _stores,
    _workers,
    _raft,
    _erasure,
    _trial,
)
