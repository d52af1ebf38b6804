"""Extraction of the file system's settings and the API keys from the configuration."""

from callfs.account_rules import is_numbered
from callfs.auth.authenticator import INTERNAL, ApiKeys
from callfs.auth.root_password import RootPassword
from callfs.config.node_token import node_token
from callfs.config.printed_secrets import INTERNAL_SECRET, PRINTED_SECRETS, printed_settings
from callfs.config.schema import Config
from callfs.config.secret import Secret
from callfs.fs.users import Users
from callfs.jobs.redundancy.scrubber import ScrubSettings
from callfs.model import ROOT_USER, Principal
from callfs.storage.settings import EngineSettings, ErasureSettings


def engine_settings(config: Config) -> EngineSettings:
    """Return the settings that the file system needs from the configuration."""
    ha = config.ha
    return EngineSettings(
        instance_id=config.instance_discovery.instance_id,
        default_backend=config.backend.default_backend,
        inline_max_size=config.inline_max_bytes,
        file_op_timeout_seconds=config.server.file_op_timeout,
        garbage_delay_seconds=config.backend.garbage_delay,
        replica_backend=ha.replica_backend if ha.replication_enabled else None,
        require_replica_success=ha.require_replica_success,
        erasure=_erasure_settings(config),
        has_metadata_replica=config.raft_metadata,
        has_one_writer=config.raft_metadata or config.metadata_store.type == "sqlite",
        verify_reads=config.integrity.verify_reads,
    )


def _erasure_settings(config: Config) -> ErasureSettings:
    erasure = config.erasure
    return ErasureSettings(
        enabled=erasure.enabled,
        data_shards=erasure.data_shards,
        parity_shards=erasure.parity_shards,
        chunk_size=erasure.chunk_size,
        shard_backend=erasure.shard_backend,
        write_parity=erasure.write_parity,
        automatic=erasure.automatic,
        min_file_size=erasure.min_file_size,
    )


def scrub_settings(config: Config) -> ScrubSettings:
    """Return the settings of the scrubber."""
    root = config.backend.localfs_root_path
    return ScrubSettings(
        rate_bytes=config.erasure.scrub_rate,
        interval_seconds=config.erasure.scrub_interval,
        position=None if root is None else root / "scrubbed",
    )


def configured_users(config: Config) -> list[Principal]:
    """Return every user who can authenticate."""
    auth = config.auth
    users = [
        Principal(user, user == ROOT_USER or user in auth.administrators(), is_application=is_numbered(user))
        for user in auth.keys_by_user()
    ]
    return [*users, INTERNAL] if auth.internal_proxy_secret else users


def load_keys(keys: ApiKeys, config: Config) -> None:
    """Replace the accepted keys with those of this configuration."""
    auth = config.auth
    users = {user: [key.reveal() for key in user_keys] for user, user_keys in auth.keys_by_user().items()}
    keys.replace(
        users,
        auth.administrators(),
        [secret.reveal() for secret in auth.internal_proxy_secret],
        encode_secrets(auth.single_use_link_secret),
        [node_token(secret, config.instance_discovery.instance_id) for secret in auth.internal_proxy_secret],
    )
    # A printed value can also be the link secret, which no client sends. The first setting is the one to name.
    printed = {secret: setting for setting, secret in reversed(list(printed_settings(auth)))}
    for secret in auth.internal_proxy_secret:
        if secret.reveal() in printed:
            printed[node_token(secret, config.instance_discovery.instance_id)] = INTERNAL_SECRET
    keys.printed.settings = printed
    keys.signing.replace(users, encode_secrets(auth.key_secret))


def load_root_password(root: RootPassword, users: Users, config: Config) -> None:
    """Replace the root password, and with it the sessions that are valid."""
    auth = config.auth
    password = "" if auth.root_password is None else auth.root_password.reveal()
    root.replace(auth.root_user, password, encode_secrets(auth.single_use_link_secret))
    users.root_tags = root.tags


def master_secrets(config: Config) -> list[bytes]:
    """Return the secrets from which those of the webhooks are derived, and that encrypt second factors."""
    # A configuration from an earlier version has no key secret. Its link secret is also the same on all nodes.
    return encode_secrets((*config.auth.key_secret, *config.auth.single_use_link_secret))


def cursor_salt(config: Config) -> bytes:
    """Return what keeps users from decrypting the history's cursors if the link secret does not."""
    is_printed = any(each.reveal() in PRINTED_SECRETS for each in config.auth.single_use_link_secret[:1])
    return config.auth.store_salt if is_printed else b""


def encode_secrets(secrets_: tuple[Secret, ...]) -> list[bytes]:
    """Encode secrets as bytes."""
    return [secret.reveal().encode() for secret in secrets_]
