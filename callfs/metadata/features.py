"""Features that a Raft cluster can use only once all its nodes support them."""

from __future__ import annotations

import enum
from collections.abc import Mapping
from typing import Protocol

from callfs.errors import ServiceUnavailable
from callfs.metadata import system_attributes


class Feature(enum.IntEnum):
    """A feature of the metadata store. Its value is the command version that introduced it."""

    BASIC = 1
    HEADERS = 2
    INLINE_CONTENT = 2
    SHARDS = 2
    BACKGROUND_PURGE = 2
    LINK_TERMS = 3
    WRITE_LOCKS = 3
    COPY_TRACKING = 4
    DRAINING = 5
    FORMAT_3 = 6
    FORMAT_4 = 7


COMMAND_VERSION = int(max(Feature))
"""The latest command version."""

LATEST_RULES = 3
"""The latest rules version; see :class:`callfs.metadata.decisions.facts.Facts`."""

_RETRY_AFTER_SECONDS = 30.0


class _Store(Protocol):
    def supports(self, feature: Feature) -> bool: ...


def rules_of(version: int) -> int:
    """Return the rules version for a command version."""
    return LATEST_RULES if version >= Feature.FORMAT_3 else min(version, 2)


def require_for_headers(store: _Store, headers: Mapping[str, str] | None) -> None:
    """Check that tags and user metadata can be stored, if ``headers`` include any. See :func:`require`."""
    if system_attributes.has_any(headers):
        require(store, Feature.FORMAT_3, "storing tags or user metadata")


def require(store: _Store, feature: Feature, action: str) -> None:
    """
    Check that a feature is available.

    :param action: the subject of the error message, such as ``"setting tags"``.
    :raises callfs.errors.ServiceUnavailable: a rolling upgrade is in progress.
    """
    if not store.supports(feature):
        raise ServiceUnavailable(
            f"{action} is unavailable until all nodes of the cluster are upgraded", _RETRY_AFTER_SECONDS
        )
