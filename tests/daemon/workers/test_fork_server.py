"""A fork server that starts idle."""

import os
import socket
from contextlib import ExitStack
from pathlib import Path

from callfs.daemon.workers.fork_server import ForkServer
from tests.support.procfs import children
from tests.support.waiting import eventually


def test_it_holds_the_modules_only_while_there_are_workers():
    others = set(children(os.getpid()))
    server = ForkServer([], starts_idle=True)
    with ExitStack() as stack:
        stack.callback(server.kill)
        server.start()
        (pid,) = set(children(os.getpid())) - others

        def has_modules():
            """A pinned library is mapped too, but not as executable."""
            lines = Path(f"/proc/{pid}/maps").read_text().splitlines()
            return any("r-xp" in line and "msgspec" in line for line in lines)

        clients, log = stack.enter_context(socket.socket()), stack.enter_context(open(os.devnull, "wb"))
        assert not has_modules()
        with server.fork_worker(clients, log.fileno(), ()):
            eventually(lambda: children(pid), within_seconds=60, what="a worker")
            assert has_modules()
        eventually(lambda: not has_modules(), within_seconds=30, what="an idle server")
        with server.fork_worker(clients, log.fileno(), ()):
            eventually(lambda: children(pid), within_seconds=60, what="another worker")
