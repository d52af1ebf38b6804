"""
The socket on which a worker sends its commands directly to the SQLite writer thread of the main process.

Passing them through the main process's reactor would take two more thread switches, and that reactor would compete
with the writer for the GIL. A frame is a length, followed by a batch of numbered commands or outcomes.

Commands have the encoding of the Raft log. The main process's reactor reads the socket only to time out commands
while the writer is stuck on the disk.
"""

import socket
import struct
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import Any

import msgspec
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReadWriteDescriptor
from twisted.python.failure import Failure
from zope.interface import implementer

from callfs.errors import CallFSError, InternalError, OutcomeUnknown
from callfs.metadata.commands import Command
from callfs.metadata.raft.codec import (
    UnknownCommand,
    decode_command,
    decode_outcome,
    encode_command,
    encode_error,
    encode_result,
)
from callfs.metadata.sqlite.group_commit import Outcome

_LENGTH = struct.Struct("<I")
_READ_BYTES = 64 * 1024

_Message = tuple[int, float, bytes]
"""A number, the time at which the command was submitted (0 in a reply), and the encoded command or outcome."""

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(list[_Message]).decode


class _LinkEnd:
    """
    One end of the socket. It never blocks, so a stalled process cannot stall the other.

    :ivar is_open: false once the other end has been closed.
    :ivar backlog: the output that the socket has not accepted yet.
    """

    def __init__(self, connection: socket.socket) -> None:
        connection.setblocking(False)
        self._socket = connection
        self._input = bytearray()
        self.is_open = True
        self.backlog = bytearray()

    def fileno(self) -> int:
        """Return the socket's file descriptor."""
        return self._socket.fileno()

    def _read(self) -> list[_Message]:
        """Return the messages of all complete frames that have arrived."""
        buffer, messages = self._input, []
        try:
            while data := self._socket.recv(_READ_BYTES):
                buffer += data
                if len(data) < _READ_BYTES:
                    break
            else:
                self.is_open = False
        except BlockingIOError:
            pass
        except OSError:
            self.is_open = False
        while len(buffer) >= _LENGTH.size and len(buffer) >= (end := _LENGTH.size + _LENGTH.unpack_from(buffer)[0]):
            messages += _decode(buffer[_LENGTH.size : end])
            del buffer[:end]
        return messages

    def _write(self, messages: Sequence[_Message]) -> None:
        """Send the backlog, followed by these messages."""
        if messages:
            data = _encode(messages)
            self.backlog += _LENGTH.pack(len(data)) + data
        try:
            del self.backlog[: self._socket.send(self.backlog)]
        except BlockingIOError:
            pass
        except OSError:
            self.backlog.clear()  # the next read finds the socket closed


class CommandReceiver(_LinkEnd):
    """The main process's end, a :class:`callfs.metadata.sqlite.writer.CommandSource`."""

    def __init__(self, connection: socket.socket) -> None:
        super().__init__(connection)
        self._output_lock = threading.Lock()

    def receive(self) -> Iterator[tuple[int, float, Command[Any]]]:
        """Yield the number and submission time of each command that has arrived, and the command."""
        for number, submitted_at, data in self._read():
            try:
                yield number, submitted_at, decode_command(data)
            except UnknownCommand as error:
                self.reply([(number, Failure(InternalError(f"the metadata command is invalid: {error}")))])

    def reply(self, outcomes: Sequence[tuple[int, Outcome]]) -> None:
        """Send the backlog, followed by the outcomes of the commands with these numbers."""
        messages = [(number, 0.0, _encode_outcome(outcome)) for number, outcome in outcomes]
        with self._output_lock:
            self._write(messages)

    def close(self) -> None:
        """Close the socket, which makes the worker exit."""
        with self._output_lock:
            self._socket.close()


def _encode_outcome(outcome: Outcome) -> bytes:
    # The command may have been applied, and an error here must not stop the writer.
    with suppress(Exception):
        if not isinstance(outcome, Failure):
            return encode_result(outcome)
        if isinstance(outcome.value, CallFSError):
            return encode_error(outcome.value)
    return encode_error(
        OutcomeUnknown("the outcome of this change could not be reported; check whether it was made")
    )


@implementer(IReadWriteDescriptor)
class CommandSender(_LinkEnd):
    """
    The worker's end.

    :param reactor: its clock must be the one that the main process uses.
    :param lost: called if the other end is closed. The outcomes of pending commands are then unknown.
    """

    def __init__(self, connection: socket.socket, reactor: Any, lost: Callable[[], object]) -> None:
        super().__init__(connection)
        self._reactor = reactor
        self._lost = lost
        self._number = 0
        self._pending: dict[int, tuple[Command[Any], Deferred[Any]]] = {}
        self._batch: list[_Message] = []
        reactor.addReader(self)

    def submit(self, command: Command[Any]) -> Deferred[Any]:
        """Send a command, and return its result once it is durable. Canceling does not withdraw the command."""
        self._number += 1
        self._batch.append((self._number, self._reactor.seconds(), encode_command(command)))
        result: Deferred[Any] = Deferred()
        self._pending[self._number] = command, result
        if len(self._batch) == 1:
            self._reactor.callLater(0, self._flush)
        return result

    def _flush(self) -> None:
        batch, self._batch = self._batch, []
        self._write(batch)
        if self.backlog:
            self._reactor.addWriter(self)

    def doWrite(self) -> None:
        """Send more of the backlog."""
        self._write(())
        if not self.backlog:
            self._reactor.removeWriter(self)

    def doRead(self) -> None:
        """Deliver the outcomes that have arrived."""
        for number, _, data in self._read():
            if number not in self._pending:
                continue  # a writer that fails while replying reports its whole batch again
            command, result = self._pending.pop(number)
            try:
                outcome = decode_outcome(command, data)
            except Exception:
                outcome = Failure()
            if not result.called:
                result.callback(outcome)
        if not self.is_open:
            self.connectionLost(None)

    def connectionLost(self, reason: Failure | None) -> None:
        """Stop using the socket."""
        self._reactor.removeReader(self)
        self._reactor.removeWriter(self)
        self._socket.close()
        self._lost()

    def logPrefix(self) -> str:
        """Return the name for log messages."""
        return "command link"
