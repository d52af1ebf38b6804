"""Parses ``metadata_store.dsn`` and keeps its secrets out of all messages."""

import math
import os
from collections.abc import Mapping
from typing import Any

import psycopg
from psycopg.conninfo import conninfo_to_dict

from callfs.metadata.interfaces import StoreUnusable
from callfs.telemetry.redaction import Redactor, secrets_in_dsn

_MIN_CONNECT_TIMEOUT_SECONDS = 2
"""The minimum ``connect_timeout`` that libpq supports."""

# NATs, load balancers and Docker Swarm silently drop connections that are idle for 4 to 15 minutes. The system's
# default keepalives start only after two hours.
_KEEPALIVES = {"keepalives_idle": 10, "keepalives_interval": 5, "keepalives_count": 3}
_MIN_UNACKNOWLEDGED_SECONDS = 20
"""Keepalives are not sent while data is unacknowledged, which the system tolerates for 15 minutes."""

_MISPARSE_MESSAGES = (
    "resolve host",
    "translate host name",
    "invalid integer value",
    "invalid port",
    "invalid host name",
)
"""Error message fragments that appear if part of a password was parsed as the host or port."""

_ESCAPING_HINT = (
    "Does its password contain @, : or /? Special characters in a URL must be percent-encoded: %40 for @, %3A "
    "for :, %2F for /, %25 for %"
)


class ConnectionString:
    """
    A connection string, which is passed to psycopg unchanged and never displayed.

    :raises StoreUnusable: libpq cannot parse the string.
    """

    def __init__(self, dsn: str) -> None:
        try:
            parameters: Mapping[str, Any] = conninfo_to_dict(dsn)
        except psycopg.Error:
            # libpq's message would quote the part that it failed to parse, which may be the password.
            raise StoreUnusable(
                "metadata_store.dsn cannot be parsed: it must be either a URL (postgresql://user@host/database) "
                f"or 'host=... user=... dbname=...', with special characters escaped. {_ESCAPING_HINT}"
            ) from None
        self.reveal = dsn
        self._parameters = parameters
        self._redaction = Redactor([dsn, *secrets_in_dsn(dsn)])
        self._may_be_misparsed = _has_stray_delimiter(dsn)

    def redacted(self, text: str) -> str:
        """Return ``text`` with the secrets masked."""
        return self._redaction.text(text)

    def check_reason(self, reason: str) -> None:
        """
        Check whether a connection failure was caused by a misparsed password.

        :raises StoreUnusable: the URL appears to have been split in the middle of the password.
        """
        if self._may_be_misparsed and any(fragment in reason for fragment in _MISPARSE_MESSAGES):
            # Do not quote the reason, because the host name in it is part of the password.
            raise StoreUnusable(f"metadata_store.dsn does not specify a valid host. {_ESCAPING_HINT}") from None

    def options(self, op_timeout_seconds: float) -> dict[str, Any]:
        """Return defaults for the connection parameters that the operator did not set."""
        options: dict[str, Any] = {"autocommit": True}
        if "connect_timeout" not in self._parameters and "PGCONNECT_TIMEOUT" not in os.environ:
            # This applies to each host, and must leave the operation time for another.
            has_several = any("," in str(self._parameters.get(name)) for name in ("host", "hostaddr"))
            seconds = op_timeout_seconds // 2 if has_several else op_timeout_seconds
            options["connect_timeout"] = max(_MIN_CONNECT_TIMEOUT_SECONDS, math.ceil(seconds))
        if not any(name.startswith("keepalives") for name in self._parameters):
            options |= _KEEPALIVES
            if "tcp_user_timeout" not in self._parameters:
                seconds = max(_MIN_UNACKNOWLEDGED_SECONDS, 2 * op_timeout_seconds)
                options["tcp_user_timeout"] = math.ceil(1000 * seconds)
        return options


def _has_stray_delimiter(dsn: str) -> bool:
    """Return whether a URL has an ``@`` after the position where libpq takes the host to start."""
    scheme, _, rest = dsn.partition("://")
    if not rest or "=" in scheme:
        return False
    end_of_user = next((at for at, character in enumerate(rest) if character in "@/"), len(rest))
    return "@" in rest[end_of_user + 1 :]
