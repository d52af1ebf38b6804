"""Bodies that a worker writes to files of the main process."""

from collections.abc import AsyncIterator
from typing import Any

import msgspec
from twisted.internet.defer import CancelledError, Deferred
from twisted.test.iosim import FakeTransport, connect
from twisted.trial.unittest import SynchronousTestCase

from callfs.daemon.workers.body_writer import CANCEL_WRITE, WRITE, BodyWriter, WriteInstruction, write_in_worker
from callfs.daemon.workers.channel import Channel
from callfs.runtime.threads import SynchronousRunner
from tests.backends.support import new_folder
from tests.support.short_io import short_io


class Tests(SynchronousTestCase):
    def setUp(self) -> None:
        self.pieces: list[Deferred[bytes]] = []
        self.path = new_folder(self) / "file"
        self.path.write_bytes(b"begun:")
        self.writer = BodyWriter(SynchronousRunner())

    async def body(self) -> AsyncIterator[bytes]:
        """Piece after piece, when the client sends it."""
        while True:
            self.pieces.append(Deferred())
            yield await self.pieces[-1]

    def written(self, order: WriteInstruction) -> Deferred[Any]:
        """What comes of an order."""
        return Deferred.fromCoroutine(self.writer.write(order, self.body()))

    def test_written(self) -> None:
        """A piece is written where it belongs, and its length is the answer."""
        written = self.written(WriteInstruction(1, str(self.path), 6, 100))
        self.assertNoResult(written)
        self.pieces[0].callback(b"content")
        assert self.successResultOf(written) == 7
        assert self.path.read_bytes() == b"begun:content"

    def test_not_written(self) -> None:
        """What is too long, or can't be written, comes back."""
        for order in (WriteInstruction(1, str(self.path), 6, 3), WriteInstruction(1, f"{self.path}.none", 0, 100)):
            written = self.written(order)
            self.pieces.pop().callback(b"content")
            assert self.successResultOf(written) == b"content"
        assert self.path.read_bytes() == b"begun:"

    def test_withdrawn(self) -> None:
        """Who cancels an order goes on when the worker has left off, and not before."""
        body = self.body()

        def write(order: bytes) -> Deferred[bytes]:
            work = self.writer.write(msgspec.msgpack.decode(order, type=WriteInstruction), body)
            return Deferred.fromCoroutine(work).addCallback(msgspec.msgpack.encode)

        there = Channel(
            {WRITE: write, CANCEL_WRITE: lambda number: self.writer.cancel(msgspec.msgpack.decode(number))},
            lambda: None,
        )
        here: Any = Channel({}, lambda: None)
        ends = [FakeTransport(end, isServer=end is there) for end in (there, here)]  # type: ignore[no-untyped-call]
        pump: Any = connect(there, ends[0], here, ends[1])  # type: ignore[no-untyped-call]
        asked = Deferred.fromCoroutine(write_in_worker(here, WriteInstruction(1, str(self.path), 6, 100)))
        pump.flush()
        asked.cancel()
        asked.cancel()
        self.assertNoResult(asked)
        pump.flush()
        answer, cancelled = self.successResultOf(asked)
        assert msgspec.msgpack.decode(answer) == b""
        assert isinstance(cancelled, CancelledError)

    def test_short_writes(self):
        written = self.written(WriteInstruction(1, str(self.path), 6, 100))
        with short_io():
            self.pieces[0].callback(b"content")
        assert (self.successResultOf(written), self.path.read_bytes()) == (7, b"begun:content")
