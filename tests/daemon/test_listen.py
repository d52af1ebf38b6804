"""Where a node can't listen, the reason comes with what to do about it."""

import errno
import os
from typing import Any, NoReturn

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.error import CannotListenError
from twisted.internet.protocol import Factory
from twisted.trial.unittest import SynchronousTestCase

from callfs.daemon.listen import listen
from callfs.errors import StartupError


class RefusingReactor:
    """A reactor that can't listen."""

    def __init__(self, number: int) -> None:
        self._number = number

    def listenTCP(self, port: int, factory: Any, backlog: int = 0, interface: str = "") -> NoReturn:
        raise CannotListenError(interface, port, OSError(self._number, os.strerror(self._number)))


@pytest.mark.parametrize(
    ("number", "advice"),
    [
        (errno.EADDRINUSE, "Stop the process that is using it, or choose another address in server.listen_addr"),
        (
            errno.EACCES,
            "Ports below 1024 require the capability CAP_NET_BIND_SERVICE: grant it, or choose another port in "
            "server.listen_addr",
        ),
        (
            errno.EADDRNOTAVAIL,
            "The address is not assigned to this machine: choose a local address in server.listen_addr",
        ),
    ],
)
def test_advice(number: int, advice: str) -> None:
    """The message names the cause, what helps, and the setting."""
    begun = Deferred.fromCoroutine(listen(RefusingReactor(number), Factory(), "127.0.0.1:80", "server.listen_addr"))
    error = SynchronousTestCase().failureResultOf(begun, StartupError).value
    assert str(error) == f"cannot listen on 127.0.0.1:80: {OSError(number, os.strerror(number))}. {advice}"
