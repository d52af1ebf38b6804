"""
Gives the worker processes of a cluster node access to its metadata.

The main process is the cluster member. It proposes the workers' commands, and notifies them when the state on disk
is recent enough for a read. Workers read the database file directly.
"""

import sqlite3
import struct
from contextlib import suppress
from pathlib import Path
from typing import Any, cast

import msgspec
from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IDelayedCall
from twisted.internet.task import LoopingCall
from twisted.logger import Logger
from twisted.python.failure import Failure
from twisted.python.threadpool import ThreadPool

from callfs.cluster.interfaces import Applied, IReplicator
from callfs.errors import CallFSError, InternalError, MetadataUnavailable
from callfs.metadata.raft.codec import encode_error
from callfs.metadata.raft.store import ReplicatedStore, store_id
from callfs.metadata.sqlite.database_file import DatabaseFile
from callfs.metadata.sqlite.errors import to_client_error
from callfs.metadata.sqlite.readers import Lookups, Readers
from callfs.metadata.sqlite.writer import report_fault
from callfs.runtime.deferreds import returns_deferred
from callfs.runtime.file_status import exists
from callfs.runtime.ipc import IpcCall, IpcHandlers
from callfs.telemetry.metrics import Metrics
lazy from callfs.metadata.raft.state_machine import MetadataState

_PROPOSAL = struct.Struct("<?")
"""The prefix of a command: whether it needs free disk space."""
_RESULT = struct.Struct("<Q")
"""The prefix of a result: its log index, or 0 if the proposal failed."""

_ALLOW_STALE = b"1"
"""The request body that asks for this node's current state without a read barrier."""
_REPLACEMENT_POLL_SECONDS = 30.0
"""How often a worker checks whether the state it has open was replaced."""
_BARRIER_BATCH_SECONDS = 0.05
"""How long a barrier request waits for the previous one to complete, so that it can cover more reads."""
_BUSY_SECONDS = 10.0


class _ReadBarrierReply(msgspec.Struct, frozen=True, array_like=True):
    """
    The location of a state that includes every change acknowledged before the request.

    :param state: the name of the database file, or an empty string if the barrier failed.
    :param error: the error message if the barrier failed.
    """

    state: str
    error: str = ""
    retry_after_seconds: float = 1.0


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(_ReadBarrierReply).decode


class SharedMembership:
    """
    The main process's handlers for requests from workers.

    :param state: the state machine to which the replicator applies commands.
    :ivar handlers: the handlers for the requests of :class:`SharedReplicatedStore`, by name.
    """

    _log = Logger()

    def __init__(self, replicator: IReplicator, state: MetadataState) -> None:
        self._replicator = replicator
        self._state = state
        self.handlers: IpcHandlers = {
            "propose": self._propose,
            "bearings": self._read_barrier,
        }

    def _propose(self, data: bytes) -> Deferred[bytes]:
        (needs_space,) = _PROPOSAL.unpack_from(data)
        proposed = self._replicator.propose(data[_PROPOSAL.size :], needs_space=needs_space)
        return proposed.addCallbacks(self._applied, self._proposal_failed)

    def _applied(self, applied: Applied) -> bytes:
        return _RESULT.pack(applied.index) + applied.result

    def _proposal_failed(self, failure: Failure) -> bytes:
        error = failure.value
        if not isinstance(error, CallFSError):
            self._log.failure("a command from a worker process failed", failure)
            error = InternalError("the metadata cluster couldn't apply this change")
        return _RESULT.pack(0) + encode_error(error)

    def _read_barrier(self, allow_stale: bytes) -> Deferred[bytes]:
        barrier = succeed(0) if allow_stale else self._replicator.read_barrier()
        reply: Deferred[bytes] = barrier.addCallback(self._barrier_passed)
        return reply.addErrback(self._barrier_failed)

    def _barrier_passed(self, _index: int) -> Any:
        if self._state.readers is None:
            # A snapshot is being installed. The new state includes everything in the old one.
            return self._state.wait_for_readers().addCallback(lambda _: self._encode_reply())
        return self._encode_reply()

    def _encode_reply(self) -> bytes:
        return _encode(_ReadBarrierReply(self._state.file_name))

    def _barrier_failed(self, failure: Failure) -> bytes:
        failure.trap(MetadataUnavailable)
        error = cast("MetadataUnavailable", failure.value)
        return _encode(_ReadBarrierReply("", error.message, error.retry_after_seconds))


class _StateReplaced(MetadataUnavailable):
    """Raised when the database file of a state no longer exists."""


class SharedState:
    """
    A worker's view of the cluster and of this node's copy of the state.

    Each read waits for a barrier request that was sent after the read began. Normally one request is in flight at a
    time, and it covers all reads that arrived since the previous one.

    :param directory: the directory that holds the state databases.
    :param pool: the thread pool for slow queries.
    :param lookups: see :class:`callfs.metadata.sqlite.readers.Readers`.
    :ivar readers: the readers for the state that the main process most recently reported.
    """

    _log = Logger()

    def __init__(
        self,
        send_request: IpcCall,
        directory: Path,
        *,
        reactor: Any,
        pool: ThreadPool,
        op_timeout_seconds: float,
        observer: Metrics,
        lookups: Lookups | None = None,
    ) -> None:
        self._lookups = lookups
        self._send_request = send_request
        self._directory = directory
        self.reactor = reactor
        self._pool = pool
        self._op_timeout_seconds = op_timeout_seconds
        self._observer = observer
        self._waiting: list[Deferred[int]] = []
        self._next_barrier_request: IDelayedCall | None = None
        self._requests_in_flight = 0
        self.file_name = ""
        self.readers: Readers | None = None

    def propose(self, command: bytes, needs_space: bool = False) -> Deferred[Applied]:
        """
        See :meth:`callfs.cluster.interfaces.IReplicator.propose`.

        Unlike that method, this one returns a failure as the command's result, encoded as a rejection.
        """
        return self._send_request("propose", _PROPOSAL.pack(needs_space) + command).addCallback(self._applied)

    def _applied(self, response: bytes) -> Applied:
        (index,) = _RESULT.unpack_from(response)
        return Applied(index, response[_RESULT.size :])

    def read_barrier(self) -> Deferred[int]:
        """Fire when :attr:`readers` can see everything that was acknowledged before the call."""
        if self._next_barrier_request is None:
            # A zero delay costs nothing, because requests are sent at the end of the reactor iteration anyway.
            delay_seconds = _BARRIER_BATCH_SECONDS if self._requests_in_flight else 0.0
            self._next_barrier_request = self.reactor.callLater(delay_seconds, self._request_barrier)
        read: Deferred[int] = Deferred()
        self._waiting.append(read)
        return read

    def _request_barrier(self) -> None:
        self._next_barrier_request = None
        waiting, self._waiting = self._waiting, []
        self._requests_in_flight += 1
        self._find_state().addBoth(self._complete_reads, waiting)

    def _complete_reads(self, outcome: Failure | None, waiting: list[Deferred[int]]) -> None:
        self._requests_in_flight -= 1
        for read in waiting:
            if read.called:
                continue
            if outcome is None:
                read.callback(0)
            else:
                read.errback(_copy_error(outcome))
        if self._next_barrier_request is not None:
            self._next_barrier_request.reset(0)

    def open_local_state(self) -> Deferred[None]:
        """Open this node's copy without a read barrier, which needs no other node."""
        return self._send_request("bearings", _ALLOW_STALE).addCallback(self._switch_state, "")

    def _find_state(self, missing: str = "") -> Deferred[None]:
        return self._send_request("bearings", b"").addCallback(self._switch_state, missing)

    def _switch_state(self, response: bytes, missing: str) -> Deferred[None] | None:
        reply = _decode(response)
        if not reply.state:
            raise MetadataUnavailable(reply.error, reply.retry_after_seconds)
        if reply.state != self.file_name or self.readers is None:
            self.close_readers()
            try:
                self._open(reply.state)
            except _StateReplaced:
                if reply.state == missing:
                    raise MetadataUnavailable("this node's copy of the metadata is missing") from None
                return self._find_state(missing=reply.state)
            except sqlite3.Error as error:
                report_fault(self._log, self._observer, error)
                raise to_client_error(error) from error
        return None

    def wait_for_readers(self) -> Deferred[Readers]:
        """Fire with :attr:`readers` for the current state."""
        return self.read_barrier().addCallback(lambda _: self.readers or self.wait_for_readers())

    def close_readers(self) -> None:
        """Close the open state. Reads in flight fail and are retried on the next state."""
        readers, self.readers = self.readers, None
        if readers is not None:
            readers.close()

    def _open(self, name: str) -> None:
        path = self._directory / name
        file = DatabaseFile(path, read_only=False, busy_seconds=_BUSY_SECONDS)

        def connect(may_wait: bool) -> Any:
            """
            Open a connection if the state still exists.

            The database of a replaced state is removed before its write-ahead log. If the database exists, the log
            with its uncheckpointed commits therefore does too.
            """
            connection = None
            try:
                connection = file.reader(may_wait)
                connection.execute("SELECT applied_index FROM raft_state").fetchall()
            finally:
                if not exists(path):
                    if connection is not None:
                        connection.close()
                    self.reactor.callFromThread(self._on_state_removed, name)
                    raise _StateReplaced("the metadata state was replaced")
            return connection

        self.readers = Readers(
            connect,
            reactor=self.reactor,
            clock=self.reactor,
            pool=self._pool,
            lookups=self._lookups,
            op_timeout_seconds=self._op_timeout_seconds,
            observer=self._observer,
        )
        self.file_name = name

    def close_if_removed(self) -> None:
        """Close a replaced state even if no reads arrive, because it occupies disk space while it is open."""
        with suppress(OSError):  # the next call tries again
            if self.readers is not None and not exists(self._directory / self.file_name):
                self.close_readers()

    def _on_state_removed(self, name: str) -> None:
        if name == self.file_name:
            self.close_readers()


def _copy_error(failure: Failure) -> Exception:
    """Return a new exception for one waiter, so that waiters do not share an instance."""
    error = failure.value
    if isinstance(error, MetadataUnavailable):
        return MetadataUnavailable(error.message, error.retry_after_seconds)
    return MetadataUnavailable("this node's copy of the metadata can't be read")


class SharedReplicatedStore(ReplicatedStore):
    """
    The store of a worker process on a cluster node.

    :param state: this process's view of the node.
    """

    def __init__(self, state: SharedState) -> None:
        super().__init__(state, state)
        self._shared = state
        self._removal_check = LoopingCall(state.close_if_removed)
        self._removal_check.clock = state.reactor

    @returns_deferred
    async def open(self, importing: bool = False, expected_id: str | None = None) -> None:
        """Start. The main process has already opened and validated the store."""
        await self._shared.open_local_state()
        readers = self._shared.readers or await self._shared.wait_for_readers()
        self.store_id = await readers.inline(store_id)
        if not self._open:
            self._open = True
            self._removal_check.start(_REPLACEMENT_POLL_SECONDS, now=False)

    def close(self) -> Deferred[None]:
        """Reject further calls."""
        if self._open:
            self._open = False
            self._removal_check.stop()
        self._shared.close_readers()
        return succeed(None)
