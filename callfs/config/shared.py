"""The settings that a node receives from the cluster when it joins with a token."""

from collections.abc import Container, Iterator
from typing import Any

from callfs.config.addresses import is_localhost, tcp_address
from callfs.config.display import revealed_value
from callfs.config.schema import VALUE_TYPES, Config

_PREFIXES = (
    "auth.",
    "backend.default_backend",
    "backend.inline_max_size",
    "backend.garbage_delay",
    "backend.s3_",
    "ha.",
    "erasure.",
    "integrity.",
    "limits.",
    "webhooks.",
    "notifications.",
    "s3.external_url",
    "s3.region",
    "s3.default_cors_origins",
    "s3.signature_v2",
    "s3.managers_may_lock",
    "s3.managers_may_publish",
    "s3.lifecycle_day",
)
# A root password that was written to another node's file would outlive its removal from the environment.
_LOCAL_KEYS = (
    "auth.root_user",
    "auth.root_password",
    "backend.s3_cache_path",
    "backend.s3_cache_size",
)
SHARED_KEYS = tuple(key for key in VALUE_TYPES if key.startswith(_PREFIXES) and key not in _LOCAL_KEYS)
_SERVICE_KEYS = ("server.external_url", "server.cors_origins", "server.max_upload_bytes", "server.upload_expiry")
_S3_KEYS = ("s3.listen_addr", "s3.domains")
_SFTP_KEYS = ("sftp.listen_addr", "sftp.legacy_algorithms")
PUBLIC_KEYS = (*_SERVICE_KEYS, *_S3_KEYS, *_SFTP_KEYS)
"""The settings that a member with a public URL also offers. A node keeps its own values of those not offered."""


def shared_settings(config: Config, given: Container[str] = ()) -> dict[str, Any]:
    """
    Return the shared settings that differ from their defaults, by full key and with secrets in plain text.

    :param given: the keys that have a source.
    """
    defaults = dict(Config().items())
    if "s3.default_cors_origins" in given:
        defaults["s3.default_cors_origins"] = None  # an empty list must override what the other node implies
    keys = (*SHARED_KEYS, *_offered_keys(config))
    return {
        key: revealed_value(key, value) for key, value in config.items() if key in keys and value != defaults[key]
    }


def _offered_keys(config: Config) -> Iterator[str]:
    """Yield the keys that let another node serve the clients of this one's public URL."""
    if config.external_url == config.advertise_url or is_localhost(config.external_url):
        return
    yield from _SERVICE_KEYS
    if _is_on_all_interfaces(config.s3.listen_addr):
        yield from _S3_KEYS
    # Without those files, another node would present other host keys.
    if _is_on_all_interfaces(config.sftp.listen_addr) and not config.sftp.host_key_files:
        yield from _SFTP_KEYS


def _is_on_all_interfaces(listen_addr: str | None) -> bool:
    address = tcp_address(listen_addr) if listen_addr else None
    return address is not None and not address.host
