"""Commands that a worker sends directly to the SQLite writer thread."""

import socket
import threading

import msgspec
from twisted.internet import reactor
from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.task import Clock, deferLater
from twisted.trial.unittest import TestCase

from callfs.daemon.workers.command_link import CommandReceiver, CommandSender
from callfs.errors import FileAlreadyExists, InternalError, MetadataUnavailable, OutcomeUnknown
from callfs.metadata.sqlite.disk_waits import SPIN_UP_FACTOR
from callfs.model import MAX_INLINE_BYTES
from tests.contract.metadata_base import failure
from tests.metadata.sqlite.binding import TMPFS, SqliteBinding
from tests.support.commands import Commands

TIMEOUT = 5.0


class SharedClockReactor:
    """The real reactor, with the time of the store's clock."""

    def __init__(self, clock):
        self.seconds = clock.seconds

    def __getattr__(self, name):
        return getattr(reactor, name)


class CommandLinkTests(SqliteBinding, TestCase):
    base_folder = TMPFS

    async def setUp(self):
        self.make = Commands()
        self.clock = Clock()
        self.gate, self.is_committing = threading.Event(), threading.Event()
        self.gate.set()
        self.fault = None
        self.store = await self.opened(
            self.folder() / "callfs.sqlite3", clock=self.clock, op_timeout_seconds=TIMEOUT, failpoint=self.reached
        )
        self.addCleanup(self.gate.set)
        self.lost = Deferred()
        self.worker = self.link(lambda: self.lost.callback(None))

    def reached(self, step):
        if step == "metadata.before_commit":
            self.is_committing.set()
            self.gate.wait()
        elif self.fault is not None:
            raise self.fault

    def link(self, lost=lambda: None):
        main_end, worker_end = socket.socketpair()
        for end in (main_end, worker_end):
            end.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
        self.receiver = CommandReceiver(main_end)
        self.store.writer.serve(self.receiver)
        sender = CommandSender(worker_end, SharedClockReactor(self.clock), lost)
        self.addCleanup(lambda: sender.fileno() < 0 or sender.connectionLost(None))
        return sender

    async def until(self, condition):
        while not condition():
            await deferLater(reactor, 0.001)

    async def test_each_command_gets_its_own_outcome(self):
        results = [self.worker.submit(self.make.create(path)) for path in ("/a", "/a", "/b")]
        other = self.link().submit(self.make.create("/c"))
        assert (await results[0]).inode.path == "/a"
        await failure(results[1], FileAlreadyExists)
        assert (await results[2]).inode.path == "/b"
        assert (await other).inode.path == "/c"

    async def test_frames_larger_than_the_socket_buffer(self):
        content = bytes(range(256)) * (MAX_INLINE_BYTES // 256)
        paths = [f"/{number}" for number in range(100)]
        commands = [self.make.put(path, **self.make.small(content)) for path in paths]
        written = await gatherResults([self.worker.submit(command) for command in commands])
        assert [each.inode.path for each in written] == paths
        assert await self.store.verify() == []

    async def test_a_stalled_worker_does_not_stall_the_writer(self):
        reactor.removeReader(self.worker)
        stalled = [self.worker.submit(self.make.create(f"/{number}")) for number in range(300)]
        await self.until(lambda: self.receiver.backlog)
        assert (await self.link().submit(self.make.create("/other"))).created
        reactor.addReader(self.worker)
        assert len(await gatherResults(stalled)) == 300

    async def test_a_command_times_out_while_the_writer_is_stuck(self):
        """The command in the commit gets no reply before it is durable. The one behind it is never applied."""
        self.gate.clear()
        taken = self.worker.submit(self.make.create("/taken"))
        await self.until(self.is_committing.is_set)
        self.clock.advance(1)
        late = self.worker.submit(self.make.create("/late"))
        await deferLater(reactor, 0)
        self.clock.pump([1] * int(SPIN_UP_FACTOR * TIMEOUT))
        await failure(late, MetadataUnavailable)
        assert not taken.called
        self.gate.set()
        await taken
        await self.worker.submit(self.make.create("/after"))
        assert await self.store.get("/late") is None

    async def test_a_failed_writer_reports_an_unknown_outcome_and_then_rejects(self):
        self.fault = MemoryError()
        await failure(self.worker.submit(self.make.create("/a")), OutcomeUnknown)
        await failure(self.worker.submit(self.make.create("/b")), MetadataUnavailable)
        await failure(self.store.check(), MetadataUnavailable)
        assert await self.store.get("/b") is None
        assert len(self.flushLoggedErrors(MemoryError)) == 1

    async def test_an_invalid_command_fails_alone(self):
        command = msgspec.structs.replace(self.make.create("/c"), at="now")
        invalid, valid = self.worker.submit(command), self.worker.submit(self.make.create("/d"))
        await failure(invalid, InternalError)
        assert (await valid).created

    async def test_an_outcome_that_cannot_be_encoded_is_unknown(self):
        """The command's second reply, from the writer, is ignored."""
        self.gate.clear()
        result = self.worker.submit(self.make.create("/a"))
        await self.until(self.is_committing.is_set)
        self.receiver.reply([(1, object())])
        await failure(result, OutcomeUnknown)
        self.gate.set()
        assert (await self.worker.submit(self.make.create("/b"))).created

    async def test_the_link_of_an_exited_worker_is_closed(self):
        self.worker.connectionLost(None)
        await self.until(lambda: self.receiver.fileno() < 0)
        assert (await self.store.apply(self.make.create("/a"))).created

    async def test_closing_the_store_ends_the_link(self):
        await self.store.close()
        await self.lost
        assert self.clock.getDelayedCalls() == []
