"""A channel between two processes of a node, both of whose ends are in this one."""

import socket
from typing import Any

from twisted.internet import reactor
from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.testing import StringTransport

from callfs.daemon.workers.channel import Channel, IpcHandlers, connect


def channel_to(case: Any, answers: IpcHandlers) -> Channel:
    """A worker's end of a channel whose other end answers so; closed with the test case."""
    ended: list[Deferred[None]] = [Deferred(), Deferred()]
    main = Channel(answers, lambda: ended[0].callback(None))
    worker = Channel({}, lambda: ended[1].callback(None))
    for channel, end in zip((main, worker), socket.socketpair(), strict=True):
        end.setblocking(False)
        connect(reactor, end, channel)
    case.addCleanup(lambda: gatherResults(ended))
    case.addCleanup(lambda: worker.transport.loseConnection())  # type: ignore[union-attr]
    return worker


class _Wire(StringTransport):
    """Carries what one end writes to the other at once."""

    def __init__(self, target: Channel) -> None:
        super().__init__()
        self._target = target

    def write(self, data: bytes) -> None:
        self._target.dataReceived(data)


def immediate_channels(of_main: IpcHandlers, of_worker: IpcHandlers) -> tuple[Channel, Channel]:
    """Both ends of a channel without a socket: what one end says the other has heard when the call returns."""
    main, worker = Channel(of_main, lambda: None), Channel(of_worker, lambda: None)
    main.makeConnection(_Wire(worker))
    worker.makeConnection(_Wire(main))
    return main, worker


def immediate_channel_to(answers: IpcHandlers) -> Channel:
    """A worker's end of such a channel."""
    return immediate_channels(answers, {})[1]
