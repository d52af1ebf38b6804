"""
Bidirectional RPC between the main process and a worker over a UNIX socket.

AMP is not used because it limits values to 64 KiB, and ``Int32StringReceiver`` is slow for large frames.
"""

import pickle  # nosec B403
import socket
import struct
from collections.abc import Callable
from typing import Any

import msgspec
from twisted.internet.defer import Deferred, fail
from twisted.internet.interfaces import IReactorTime
from twisted.internet.protocol import Factory, Protocol
from twisted.logger import Logger
from twisted.python.failure import Failure

from callfs.errors import MetadataUnavailable
from callfs.runtime.ipc import IpcHandlers
from callfs.runtime.tcp import DirectWriter

_LENGTH = struct.Struct("<I")
_NOTIFICATION = 0


class _Message(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """
    A call, a notification or a reply.

    :param number: the sequence number of the call, which its reply repeats. 0 for a notification, which gets no
        reply.
    :param kind: the name of the handler. Empty for a reply.
    :param failed: for a reply, whether the handler failed.
    """

    number: int
    kind: str
    body: bytes = b""
    failed: bool = False


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(list[_Message]).decode


class Channel(Protocol):
    """
    One end of the channel. Messages that are sent in the same reactor iteration are batched into one frame.

    :param handlers: the handlers for calls and notifications from the other end.
    :param lost: called when the other end disconnects.
    :ivar reactor: the reactor used for batching. Without one, each message is sent as its own frame.
    """

    _log = Logger()

    def __init__(self, handlers: IpcHandlers, lost: Callable[[], object]) -> None:
        self._handlers = handlers
        self._lost = lost
        self._input: list[bytes] = []
        self._missing_bytes = 0
        self._number = _NOTIFICATION
        self._pending: dict[int, Deferred[bytes]] = {}
        self._is_open = False
        self._output: list[_Message] = []
        self.reactor: IReactorTime | None = None

    def connectionMade(self) -> None:
        self._is_open = True
        self._writer = DirectWriter(self.transport)

    def call(self, kind: str, body: bytes = b"") -> Deferred[bytes]:
        """
        Call a handler at the other end.

        :return: the reply. It fails with :class:`callfs.errors.MetadataUnavailable` if the handler fails or the
            other end is gone. Canceling it has no effect on the other end.
        """
        if not self._is_open:
            return fail(_no_reply_error())
        self._number += 1
        number = self._number
        reply: Deferred[bytes] = Deferred(lambda _: self._forget(number))
        self._pending[number] = reply
        self._send(_Message(number, kind, body))
        return reply

    def _forget(self, number: int) -> None:
        self._pending.pop(number, None)

    def notify(self, kind: str, body: bytes = b"") -> None:
        """Send a notification, which gets no reply."""
        if self._is_open:
            self._send(_Message(_NOTIFICATION, kind, body))

    def _send(self, message: _Message) -> None:
        self._output.append(message)
        if self.reactor is None:
            self._flush()
        elif len(self._output) == 1:
            self.reactor.callLater(0, self._flush)

    def _flush(self) -> None:
        messages, self._output = self._output, []
        data = _encode(messages)
        self._writer.write(_LENGTH.pack(len(data)) + data)

    def dataReceived(self, data: bytes) -> None:
        # Int32StringReceiver copies its whole buffer on every read, which is far slower for large frames.
        if self._input:
            self._input.append(data)
            self._missing_bytes -= len(data)
            if self._missing_bytes > 0:
                return
            data = b"".join(self._input)
        start = 0
        end = _end_of_frame(data, start)
        while len(data) >= end:
            for message in _decode(memoryview(data)[start + _LENGTH.size : end]):
                self._dispatch(message)
            start, end = end, _end_of_frame(data, end)
        self._input = [data[start:]] if start < len(data) else []
        self._missing_bytes = end - len(data)

    def _dispatch(self, message: _Message) -> None:
        if not message.kind:
            pending = self._pending.pop(message.number, None)
            if pending is not None:
                pending.callback(Failure(_no_reply_error()) if message.failed else message.body)
            return
        try:
            outcome = self._handlers[message.kind](message.body)
        except Exception:
            outcome = Failure()
        if isinstance(outcome, Deferred):
            outcome.addBoth(self._send_reply, message.kind, message.number)
        else:
            self._send_reply(outcome, message.kind, message.number)

    def _send_reply(self, outcome: bytes | Failure | None, kind: str, number: int) -> None:
        if isinstance(outcome, Failure):
            self._log.failure("the {kind} call between this node's processes failed", outcome, kind=kind)
            reply = _Message(number, "", failed=True)
        else:
            reply = _Message(number, "", outcome or b"")
        if number != _NOTIFICATION and self._is_open:
            self._send(reply)

    def connectionLost(self, reason: Failure | None = None) -> None:
        self._is_open = False
        # Do this first: a worker exits here, and should not report errors for its pending calls.
        self._lost()
        pending, self._pending = self._pending, {}
        for each in pending.values():
            each.errback(_no_reply_error())


def _end_of_frame(data: bytes, start: int) -> int:
    """Return the end offset of the frame at ``start``, or of its length prefix if that is still incomplete."""
    payload_start = start + _LENGTH.size
    return payload_start + _LENGTH.unpack_from(data, start)[0] if len(data) >= payload_start else payload_start


class _ChannelFactory(Factory):
    """A factory that always returns one existing channel."""

    noisy = False

    def __init__(self, channel: Channel) -> None:
        self._channel = channel

    def buildProtocol(self, _addr: Any) -> Channel:
        return self._channel


def connect(reactor: Any, connection: socket.socket, channel: Channel) -> None:
    """Attach a channel to a connected, non-blocking UNIX socket. The reactor takes ownership of the socket."""
    channel.reactor = reactor
    with connection:
        reactor.adoptStreamConnection(connection.fileno(), socket.AF_UNIX, _ChannelFactory(channel))


def _no_reply_error() -> MetadataUnavailable:
    return MetadataUnavailable("another process of this node didn't respond")


def pack(*values: object) -> bytes:
    """Serialize values, such as the configuration, for another process of this node."""
    return pickle.dumps(values)


def unpack(data: bytes) -> Any:
    """Deserialize the values that another process of this node passed to :func:`pack`."""
    return pickle.loads(data)  # noqa: S301 - no one else has this socket # nosec B301
