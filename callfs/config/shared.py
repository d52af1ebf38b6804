"""The settings that a node receives from the cluster when it joins with a token."""

from __future__ import annotations

from collections.abc import Container
from typing import Any

from callfs.config.display import revealed_value
from callfs.config.schema import VALUE_TYPES, Config

_PREFIXES = (
    "server.strict_paths",
    "auth.",
    "backend.default_backend",
    "backend.inline_max_size",
    "backend.garbage_delay",
    "backend.s3_",
    "metadata_store.initial_keep",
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
_LOCAL_KEYS = ("auth.root_user", "auth.root_password", "erasure.shard_path")
SHARED_KEYS = tuple(key for key in VALUE_TYPES if key.startswith(_PREFIXES) and key not in _LOCAL_KEYS)


def shared_settings(config: Config, given: Container[str] = ()) -> dict[str, Any]:
    """
    Return the shared settings that differ from their defaults, by full key and with secrets in plain text.

    :param given: the keys that have a source.
    """
    defaults = dict(Config().items())
    if "s3.default_cors_origins" in given:
        defaults["s3.default_cors_origins"] = None  # an empty list must override what the other node implies
    return {
        key: revealed_value(key, value)
        for key, value in config.items()
        if key in SHARED_KEYS and value != defaults[key]
    }
