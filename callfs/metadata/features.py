"""Features that a cluster can use only once all its nodes support them."""

import enum
from typing import Protocol

from callfs.errors import ServiceUnavailable


class Feature(enum.IntEnum):
    """
    The commands and rules of one release. The value is its command version.

    Command versions 2 to 4 were never released. They occur only in log entries, which :func:`rules_of` covers.
    """

    FORMAT_1 = 1
    FORMAT_2 = 5
    FORMAT_3 = 6
    FORMAT_4 = 7
    FORMAT_5 = 8
    FORMAT_6 = 9
    FORMAT_7 = 10


COMMAND_VERSION = int(max(Feature))
"""The latest command version."""

LATEST_RULES = 7
"""The latest rules version; see :class:`callfs.metadata.decisions.facts.Facts`."""

_RETRY_AFTER_SECONDS = 30.0


class _Store(Protocol):
    def supports(self, feature: Feature) -> bool: ...


def rules_of(version: int) -> int:
    """Return the rules version for a command version."""
    if version >= Feature.FORMAT_7:
        return LATEST_RULES
    if version >= Feature.FORMAT_5:
        return 6 if version >= Feature.FORMAT_6 else 5
    if version >= Feature.FORMAT_3:
        return 4 if version >= Feature.FORMAT_4 else 3
    return min(version, 2)


def accepts_node_tokens(store: _Store) -> bool:
    """Return whether all nodes accept the tokens of :mod:`callfs.config.node_token`."""
    return store.supports(Feature.FORMAT_5)


def stores_crcs(store: _Store) -> bool:
    """Return whether all nodes know the CRCs of small files and of parts."""
    return store.supports(Feature.FORMAT_5)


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
