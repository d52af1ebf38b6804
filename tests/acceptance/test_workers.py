"""Several processes that serve one node: nobody outside can tell them from one, and any of them may die."""

import os
import signal
import threading
from functools import partial
from itertools import count
from pathlib import Path

import pytest

from tests.acceptance.conftest import WORKERS, DaemonShare, StartDaemon, shown_on_failure
from tests.acceptance.test_crash import content_of
from tests.support.alongside import Alongside
from tests.support.daemon import Daemon
from tests.support.http import Client
from tests.support.procfs import children, main_children
from tests.support.waiting import eventually

SETTINGS = {"server": {"workers": WORKERS}}


def workers(daemon: Daemon) -> list[int]:
    """The process ids of a daemon's workers."""
    return [worker for fork_server in main_children(daemon.pid) for worker in children(fork_server)]


def imports_once(daemon: Daemon) -> bool:
    """Whether the process that workers are forked from, if there is one, was forked from the main process."""
    pids = (daemon.pid, *main_children(daemon.pid))
    return len({Path(f"/proc/{pid}/cmdline").read_bytes() for pid in pids}) == 1


def clients(daemon: Daemon) -> list[Client]:
    """A client at each worker: whoever has the fewest connections gets the next."""
    found = [daemon.client() for _ in range(WORKERS)]
    for client in found:
        assert client.request("GET", "/health").status == 200
    return found


@pytest.fixture
def daemon(worker_share: DaemonShare, request: pytest.FixtureRequest) -> Daemon:
    """A daemon with several workers, shared."""
    daemon = worker_share.daemon()
    shown_on_failure(request, daemon)
    return daemon


def test_written_through_one_read_through_all(daemon: Daemon, home: str) -> None:
    """What was acknowledged through one worker is seen through every other at once."""
    all_of_them = clients(daemon)
    for number, writer in enumerate(all_of_them * 5):
        path = f"{home}/f{number % 4}"
        assert writer.put(path, b"%d" % number).status in (200, 201)
        assert [reader.content(path) for reader in all_of_them] == [b"%d" % number] * WORKERS
        assert writer.delete(path).status == 204
        assert [reader.get(path).status for reader in all_of_them] == [404] * WORKERS


def test_one_winner_of_a_link(daemon: Daemon, home: str) -> None:
    """Of simultaneous downloads of a single-use link through all workers exactly one wins."""
    all_of_them = clients(daemon)
    all_of_them[0].stored(f"{home}/f", b"content")
    for _ in range(5):
        target = f"/download/{all_of_them[0].link(f'{home}/f').json()['token']}"
        statuses: list[int] = []

        def download(client: Client, target: str = target, statuses: list[int] = statuses) -> None:
            statuses.append(client.request("GET", target).status)

        threads = [threading.Thread(target=download, args=(client,)) for client in all_of_them]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join(30)
        assert sorted(statuses)[0] == 200
        assert statuses.count(200) == 1


def test_metrics_are_added_up(daemon: Daemon, home: str) -> None:
    """Every request is counted once, whichever process served it, and stays counted when that has died."""
    all_of_them = clients(daemon)
    before = counted(daemon)
    for client in all_of_them:
        assert client.get(f"{home}/nothing").status == 404
    assert counted(daemon) == before + WORKERS
    killed = workers(daemon)[0]
    os.kill(killed, signal.SIGKILL)
    eventually(lambda: has_others(daemon, {killed}), what="another worker")
    assert counted(daemon) == before + WORKERS


def counted(daemon: Daemon) -> float:
    """How often a file wasn't there."""
    answer = Client((daemon.host, daemon.metrics_port), None).request("GET", "/metrics")
    series = 'callfs_http_requests_total{method="GET",path="/v1/files/{path}",status_code="404"} '
    return sum(float(line.removeprefix(series)) for line in answer.body.decode().splitlines() if series in line)


class Overwriter:
    """
    Writes version after version to one path, whatever happens to its connections.

    :param query: of each request.
    :param least: what each version begins with.
    """

    def __init__(self, daemon: Daemon, path: str, query: str = "", least: bytes = b"") -> None:
        self.acknowledged = threading.Semaphore(0)
        self._daemon = daemon
        self._path = path
        self._query = query
        self._least = least

    def run(self, ending: threading.Event) -> None:
        """Write until told to end; then the last acknowledged version is there, or one whose fate was open."""
        client = self._daemon.client()
        last, unsure = b"", set[bytes]()
        for version in count():
            content = self._least + content_of(self._path, version) + b"%d" % version
            try:
                assert client.put(self._path, content, self._query).status in (200, 201)
            except OSError, EOFError:
                client.close()
                unsure.add(content)
                continue
            last = content
            self.acknowledged.release()
            if ending.is_set():
                break
        assert client.content(self._path) in {last} | unsure


def kill_under(writers: list[Overwriter], daemon: Daemon, times: int, between: int) -> None:
    """Kill all workers so many times, each writer having so many answers before."""
    with Alongside(writer.run for writer in writers):
        for _ in range(times):
            for writer in writers * between:
                assert writer.acknowledged.acquire(timeout=20), "a writer got no answers"
            killed = set(workers(daemon))
            for worker in killed:
                os.kill(worker, signal.SIGKILL)
            eventually(partial(has_others, daemon, killed), what="the new workers")


def test_workers_killed_under_writes(daemon: Daemon, home: str) -> None:
    """Workers that die lose nothing that was acknowledged, and others take their places."""
    writers = [Overwriter(daemon, f"{home}/f{number}") for number in range(WORKERS)]
    kill_under(writers, daemon, times=3, between=5)


def test_connections_that_dead_workers_never_took(daemon: Daemon, home: str) -> None:
    """A client whose worker dies before it has taken the connection is served by another."""
    daemon.client().stored(f"{home}/f", b"content")
    killed = workers(daemon)
    for worker in killed:
        os.kill(worker, signal.SIGSTOP)
    waiting = [daemon.client().connect() for _ in range(2 * WORKERS)]
    for wire in waiting:
        wire.send_request("GET", "/health")
    # The main process accepts in order: once this is answered, the others were handed over.
    assert Client((daemon.host, daemon.metrics_port), None).request("GET", "/nothing").status == 404
    for worker in killed:
        os.kill(worker, signal.SIGKILL)
    assert [wire.read_answer().status for wire in waiting] == [200] * len(waiting)
    for wire in waiting:
        wire.close()


def has_others(daemon: Daemon, killed: set[int]) -> bool:
    """Whether all workers are there that there shall be, and none of these."""
    found = set(workers(daemon))
    return len(found) == WORKERS and not found & killed


def test_replacement_that_cannot_start(start_daemon: StartDaemon) -> None:
    """Where no new worker can start just now it is tried again, until there are as many as before."""
    daemon = start_daemon(start=False)
    folder, away = daemon.folder / "audit", daemon.folder / "away"
    folder.mkdir()
    daemon.write_config({**SETTINGS, "log": {"audit_path": str(folder / "audit.log")}})
    daemon.start()
    folder.rename(away)
    killed = workers(daemon)[0]
    os.kill(killed, signal.SIGKILL)
    eventually(lambda: daemon.log_text().count('"worker_ended"') > 1, what="the end of a worker that can't start")
    away.rename(folder)
    eventually(partial(has_others, daemon, {killed}), what="another worker")


def test_limits_count_for_the_node(start_daemon: StartDaemon) -> None:
    """Rates, wrong keys and connections are counted once for all workers, and new keys count for all."""
    daemon = start_daemon(
        {
            **SETTINGS,
            "limits": {"download_rate": 0.001, "download_burst": 5, "auth_failures": 4, "max_connections": 20},
        }
    )
    all_of_them = clients(daemon)
    downloads = [client.request("GET", "/download/a.b").status for client in all_of_them * 3]
    assert downloads == [404] * 5 + [429] * 4
    strangers = [client.twin() for client in all_of_them]
    for stranger in strangers:
        stranger.key = "wrong"
    assert [stranger.get("/").status for stranger in strangers * 2] == [401] * 4 + [429] * 2
