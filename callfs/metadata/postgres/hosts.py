"""
Finds the primary among the hosts of a connection string, and notices a host that hangs.

libpq tries the hosts in their given order, so one that hangs would delay every later connection by its timeout.
Here a host that has failed goes to the end. Everything in this module blocks.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import psycopg
from psycopg.conninfo import conninfo_attempts, conninfo_to_dict

from callfs.metadata.postgres.connection import Connection
from callfs.metadata.postgres.dsn import ConnectionString

_SILENT_PROBES = 2
"""The number of consecutive unanswered connection attempts after which a host counts as hung."""


class Hosts:
    """The servers that a connection string names. The methods may be called on any thread."""

    def __init__(self, dsn: ConnectionString, op_timeout_seconds: float) -> None:
        self._parameters: dict[str, Any] = conninfo_to_dict(dsn.reveal) | dsn.options(op_timeout_seconds)
        self._op_timeout_seconds = op_timeout_seconds
        self._failed_at: dict[tuple[Any, ...], float] = {}

    def connect(self, prepare: Callable[[Connection], None]) -> Connection:
        """
        Return a connection to the first usable host.

        :param prepare: raises a ``psycopg.Error`` if a host is not usable. It closes the connection if it fails.
        """
        errors: list[psycopg.Error] = []
        for host in sorted(self._resolve(), key=lambda each: self._failed_at.get(_address(each), 0.0)):
            try:
                connection = psycopg.connect(**host)
                prepare(connection)
            except psycopg.Error as error:
                self._failed_at[_address(host)] = time.monotonic()
                errors.append(error)
            else:
                self._failed_at.pop(_address(host), None)
                return connection
        if len(errors) == 1:
            raise errors[0]
        raise psycopg.OperationalError("; ".join(str(error).strip() for error in errors))

    def _resolve(self) -> list[dict[str, Any]]:
        """Return the connection parameters for each address of each host."""
        try:
            return conninfo_attempts(self._parameters)
        except UnicodeError:
            # Raised when resolving a malformed host name. The name may be part of the password, so it is not shown.
            raise psycopg.OperationalError("invalid host name") from None

    @contextmanager
    def watched(self, connection: Connection, on_hung: Callable[[], object]) -> Iterator[None]:
        """Probe a connection's host during work that has no timeout, and call ``on_hung`` if it stays silent."""
        info, finished = connection.info, threading.Event()
        host = self._parameters | {"host": info.host, "hostaddr": info.hostaddr, "port": info.port}

        def watch() -> None:
            silent_probes = 0
            while not finished.wait(self._op_timeout_seconds):
                silent_probes = silent_probes + 1 if _is_silent(host) else 0
                if silent_probes >= _SILENT_PROBES:
                    on_hung()
                    return

        threading.Thread(target=watch, name="callfs-postgres-watch", daemon=True).start()
        try:
            yield
        finally:
            finished.set()


def _address(host: dict[str, Any]) -> tuple[Any, ...]:
    return host.get("host"), host.get("hostaddr"), host.get("port")


def _is_silent(host: dict[str, Any]) -> bool:
    try:
        psycopg.connect(**host).close()
    except psycopg.Error as error:
        return isinstance(error, psycopg.errors.ConnectionTimeout)
    return False
