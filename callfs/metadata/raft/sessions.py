"""
Client sessions, which ensure that a command takes effect once even if it appears in the log several times.

``callfs.cluster.command_envelope`` defines the rules. Every decision depends only on the log, entry by entry, so
all nodes agree regardless of how they batch entries.
"""

import sqlite3
from collections.abc import Callable

import msgspec

from callfs.cluster.command_envelope import SESSION_TIMEOUT_MICROSECONDS, Request
from callfs.cluster.interfaces import SessionExpired

NEW_CLIENT = 0
REGISTERED = b""
"""The result of a request that registers a client."""

_PURGE_BATCH_SIZE = 100

_pack = msgspec.msgpack.Encoder().encode
_unpack = msgspec.msgpack.Decoder(dict[int, bytes]).decode


class _Session:
    """
    A client's session while a batch is being applied.

    :param highest: the highest sequence number with a stored result. Sequence numbers mostly increase, so this
        avoids a lookup for most requests.
    :ivar results: the results from this batch, by sequence number.
    """

    __slots__ = ("highest", "last_seen_at", "lowest", "results")

    def __init__(self, last_seen_at: int, lowest: int, highest: int) -> None:
        self.last_seen_at = last_seen_at
        self.lowest = lowest
        self.highest = highest
        self.results: dict[int, bytes] = {}


class Sessions:
    """
    The sessions of all clients during one transaction.

    :param connection: a connection with an open transaction.
    :param log_at: the log time (the highest request timestamp) before the transaction.
    """

    def __init__(self, connection: sqlite3.Connection, log_at: int) -> None:
        self._connection = connection
        self.log_at = log_at
        self._sessions: dict[int, _Session] = {}

    def execute_once(
        self, index: int, request: Request, execute: Callable[[int, bytes], bytes]
    ) -> bytes | SessionExpired:
        """
        Execute a command, or return its stored result if it was already executed.

        :param index: the log index of the command's entry.
        :param execute: executes the command, given the index and the command. An exception aborts the transaction.
        :return: the new or stored result.
        """
        if request.at > self.log_at:
            self.log_at = request.at
        if request.client == NEW_CLIENT:
            self._sessions[index] = _Session(self.log_at, 0, 0)
            return REGISTERED
        session = self._active_session(request.client)
        if session is None:
            return SessionExpired()
        session.last_seen_at = self.log_at
        if request.lowest > session.lowest:
            session.lowest = request.lowest
        sequence = request.sequence
        if sequence < session.lowest:
            return SessionExpired()
        result = session.results.get(sequence)
        if result is None and sequence <= session.highest:
            result = self._stored_result(request.client, sequence)
        if result is None:
            result = session.results[sequence] = execute(index, request.command)
        return result

    def _stored_result(self, client: int, sequence: int) -> bytes | None:
        """Return the result from an earlier batch. Batch ranges can overlap if requests arrived out of order."""
        packs = self._connection.execute(
            "SELECT results FROM raft_results WHERE client = ?1 AND highest >= ?2 AND lowest <= ?2",
            (client, sequence),
        ).fetchall()
        for (pack,) in packs:
            result = _unpack(pack).get(sequence)
            if result is not None:
                return result
        return None

    def _active_session(self, client: int) -> _Session | None:
        session = self._sessions.get(client) or self._load_session(client)
        if session is None:
            return None
        if session.last_seen_at < self.log_at - SESSION_TIMEOUT_MICROSECONDS:
            self._delete_session(client)
            return None
        self._sessions[client] = session
        return session

    def _load_session(self, client: int) -> _Session | None:
        rows = self._connection.execute(
            """SELECT heard_at, lowest, coalesce((SELECT max(highest) FROM raft_results WHERE client = ?1), 0)
                FROM raft_clients WHERE client = ?1""",
            (client,),
        ).fetchall()
        return _Session(*rows[0]) if rows else None

    def _delete_session(self, client: int) -> None:
        self._sessions.pop(client, None)
        self._connection.execute("DELETE FROM raft_results WHERE client = ?", (client,))
        self._connection.execute("DELETE FROM raft_clients WHERE client = ?", (client,))

    def store(self) -> None:
        """Write the changed sessions. Call this at the end of the transaction."""
        for client, session in self._sessions.items():
            self._connection.execute(
                """INSERT INTO raft_clients (client, heard_at, lowest) VALUES (?, ?, ?)
                    ON CONFLICT DO UPDATE SET heard_at = excluded.heard_at, lowest = excluded.lowest""",
                (client, session.last_seen_at, session.lowest),
            )
            self._connection.execute(
                "DELETE FROM raft_results WHERE client = ? AND highest < ?", (client, session.lowest)
            )
            retained = {number: result for number, result in session.results.items() if number >= session.lowest}
            if retained:
                self._connection.execute(
                    "INSERT INTO raft_results (client, highest, lowest, results) VALUES (?, ?, ?, ?)",
                    (client, max(retained), min(retained), _pack(retained)),
                )
        expired = self._connection.execute(
            "SELECT client FROM raft_clients WHERE heard_at < ? LIMIT ?",
            (self.log_at - SESSION_TIMEOUT_MICROSECONDS, _PURGE_BATCH_SIZE),
        ).fetchall()
        for (client,) in expired:
            self._delete_session(client)
