"""
Finds the primary among the hosts of a connection string, and notices a server that hangs.

libpq tries the hosts in their given order, so one that hangs would delay every later connection by its timeout.
Here a host that has failed goes to the end. Everything in this module blocks.
"""

import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary

import psycopg
from psycopg._conninfo_utils import split_attempts
from psycopg.conninfo import conninfo_attempts, conninfo_to_dict

from callfs.metadata.postgres.connection import Connection, abort_after
from callfs.metadata.postgres.dsn import ConnectionString

_Parameters = dict[str, Any]

_FAILED_PROBES = 2
"""The number of consecutive probes that must miss a server before it counts as hung."""
STARTED_AT = "SELECT extract(epoch FROM pg_postmaster_start_time())"


class _Server(NamedTuple):
    """
    The other end of a connection.

    :param host: the parameters for its entry in the connection string.
    :param address: the same, with one of the host's addresses.
    :param started_at: tells it from a successor behind the same address.
    """

    host: _Parameters
    address: _Parameters
    started_at: object


class Hosts:
    """The servers that a connection string names. The methods may be called on any thread."""

    def __init__(self, dsn: ConnectionString, op_timeout_seconds: float) -> None:
        self._parameters: _Parameters = conninfo_to_dict(dsn.reveal) | dsn.options(op_timeout_seconds)
        self._op_timeout_seconds = op_timeout_seconds
        self._failed_at: dict[tuple[Any, ...], float] = {}
        self._servers: WeakKeyDictionary[Connection, _Server] = WeakKeyDictionary()

    def connect(self, prepare: Callable[[Connection], object]) -> Connection:
        """
        Return a connection to the first usable host.

        :param prepare: returns the server's start time. If the server is not usable, it closes the connection and
            raises a ``psycopg.Error``.
        """

        def to_address(host: _Parameters, address: _Parameters) -> Connection:
            connection = psycopg.connect(**address)
            self._servers[connection] = _Server(host, address, prepare(connection))
            return connection

        def to_host(host: _Parameters) -> Connection:
            return self._first_usable(_resolve(host), lambda address: to_address(host, address))

        return self._first_usable(split_attempts(self._parameters), to_host)

    def _first_usable(
        self, candidates: Sequence[_Parameters], connect: Callable[[_Parameters], Connection]
    ) -> Connection:
        errors: list[psycopg.Error] = []
        for candidate in sorted(candidates, key=lambda each: self._failed_at.get(_key(each), 0.0)):
            try:
                connection = connect(candidate)
            except psycopg.Error as error:
                self._failed_at[_key(candidate)] = time.monotonic()
                errors.append(error)
            else:
                self._failed_at.pop(_key(candidate), None)
                return connection
        if len(errors) == 1:
            raise errors[0]
        raise psycopg.OperationalError("; ".join(str(error).strip() for error in errors))

    def demote(self, connection: Connection) -> None:
        """Try the other hosts first, because this connection's server accepts logins but does no work."""
        server = self._servers[connection]
        self._failed_at[_key(server.host)] = self._failed_at[_key(server.address)] = time.monotonic()

    @contextmanager
    def watched(self, connection: Connection, on_hung: Callable[[], object]) -> Iterator[None]:
        """Probe a connection's server during work that has no timeout, and call ``on_hung`` if it is gone."""
        server, finished = self._servers[connection], threading.Event()

        def watch() -> None:
            failed_probes = 0
            while not finished.wait(self._op_timeout_seconds):
                failed_probes = failed_probes + 1 if self._is_gone(server) else 0
                if failed_probes >= _FAILED_PROBES:
                    on_hung()
                    return

        threading.Thread(target=watch, name="callfs-postgres-watch", daemon=True).start()
        try:
            yield
        finally:
            finished.set()

    def _is_gone(self, server: _Server) -> bool:
        """
        Return whether a server's address is silent or leads to another server.

        A refusal or an unanswered query proves neither, because a full server or pooler causes those too.
        """
        try:
            with closing(psycopg.connect(**server.address)) as probe, abort_after(probe, self._op_timeout_seconds):
                return bool(probe.execute(STARTED_AT).fetchall()[0][0] != server.started_at)
        except psycopg.Error as error:
            return isinstance(error, psycopg.errors.ConnectionTimeout)


def _resolve(host: _Parameters) -> list[_Parameters]:
    try:
        return conninfo_attempts(host)
    except UnicodeError:
        # Raised when resolving a malformed host name. The name may be part of the password, so it is not shown.
        raise psycopg.OperationalError("invalid host name") from None


def _key(parameters: _Parameters) -> tuple[Any, ...]:
    return parameters.get("host"), parameters.get("hostaddr"), parameters.get("port")
