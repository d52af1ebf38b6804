"""What the main process and a worker speak over."""

from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport
from twisted.trial.unittest import SynchronousTestCase

from callfs.daemon.workers.channel import Channel
from callfs.errors import MetadataUnavailable


class ChannelTests(SynchronousTestCase):
    """One end."""

    def test_lost(self) -> None:
        """The end is told before the calls fail: a worker ends by that, and answers nothing that it can't know."""
        told: list[str] = []
        channel = Channel({}, lambda: told.append("lost"))
        channel.makeConnection(StringTransport())
        channel.call("apply").addErrback(lambda _: told.append("failed"))
        channel.connectionLost()
        assert told == ["lost", "failed"]

    def test_many_in_one_frame(self) -> None:
        """The calls of a turn leave together; each gets its own answer, however the bytes are cut on their way."""
        worker = Channel({}, lambda: None)
        main = Channel({"upper": bytes.upper, "faulty": lambda _: 1 // 0}, lambda: None)
        clock = worker.reactor = main.reactor = Clock()
        for end in (worker, main):
            end.makeConnection(StringTransport())
        first, faulty, last = worker.call("upper", b"a"), worker.call("faulty"), worker.call("upper", b"b")
        for source, target in ((worker, main), (main, worker)):
            assert source.transport.value() == b""
            clock.advance(0)
            for byte in source.transport.value():
                target.dataReceived(bytes([byte]))
        assert (self.successResultOf(first), self.successResultOf(last)) == (b"A", b"B")
        self.failureResultOf(faulty, MetadataUnavailable)
        assert len(self.flushLoggedErrors(ZeroDivisionError)) == 1
