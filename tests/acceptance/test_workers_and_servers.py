"""Several processes that serve one node whose metadata is on a server: each is a client of it."""

import os
import signal
import threading
from collections.abc import Iterator
from functools import partial
from itertools import count

import pytest

from tests.acceptance.conftest import StartDaemon
from tests.acceptance.test_workers import WORKERS, clients, has_others, workers
from tests.support.alongside import Alongside
from tests.support.cluster import KINDS, MetadataServer, metadata_server
from tests.support.daemon import Daemon
from tests.support.waiting import eventually


@pytest.fixture(params=KINDS)
def server(request: pytest.FixtureRequest) -> Iterator[MetadataServer]:
    """A server that keeps what it acknowledged; it may have one connection for each process of the node."""
    server = metadata_server(request.param, durable=True)
    server.start()
    yield server
    server.close()


class Overwriter:
    """Writes version after version to one path, whatever fails meanwhile."""

    def __init__(self, daemon: Daemon, path: str) -> None:
        self.acknowledged = threading.Semaphore(0)
        self._daemon = daemon
        self._path = path

    def run(self, ending: threading.Event) -> None:
        """Write until told to end; the last version, which was acknowledged, is there then."""
        client = self._daemon.client()
        for version in count():
            try:
                status = client.put(self._path, b"%d" % version).status
            except OSError, EOFError:
                client.close()
                status = 0
            if status not in (200, 201):
                assert status in (0, 500, 503), status
                continue
            self.acknowledged.release()
            if ending.is_set():
                break
        assert client.content(self._path) == b"%d" % version

    def goes_on(self) -> None:
        """Wait for an upload that began after now."""
        while self.acknowledged.acquire(blocking=False):
            pass
        for _ in range(2):
            assert self.acknowledged.acquire(timeout=40), "a writer got no answers"


def test_workers_are_clients_of_the_server(server: MetadataServer, start_daemon: StartDaemon) -> None:
    """
    What one worker has written all others see. With the server down they answer, new ones too, and go on with it;
    nothing that was acknowledged is lost.
    """
    daemon = start_daemon(
        {
            "server": {"workers": WORKERS, "metadata_op_timeout": 2},
            "metadata_store": server.settings()["metadata_store"],
        }
    )
    all_of_them = clients(daemon)
    for number, writer in enumerate(all_of_them):
        assert writer.put("/f", b"%d" % number).status in (200, 201)
        assert [reader.content("/f") for reader in all_of_them] == [b"%d" % number] * WORKERS
    writers = [Overwriter(daemon, f"/f{number}") for number in range(WORKERS)]
    with Alongside(writer.run for writer in writers):
        for writer in writers:
            writer.goes_on()
        server.kill()
        killed = set(workers(daemon))
        for worker in killed:
            os.kill(worker, signal.SIGKILL)
        eventually(partial(has_others, daemon, killed), what="the new workers")
        assert daemon.client().get("/f").status == 503
        server.start()
        for writer in writers:
            writer.goes_on()
    assert daemon.client().content("/f") == b"%d" % (WORKERS - 1)
