"""Any process of a node is killed at any moment, under a load of everything that users do."""

import os
import random
import signal
import threading
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from itertools import count
from pathlib import Path

import pytest

from tests.acceptance.conftest import ROOMY_LIMITS, StartDaemon
from tests.acceptance.test_crash import assert_clean
from tests.acceptance.test_workers import SETTINGS, has_others, workers
from tests.support.alongside import Alongside
from tests.support.daemon import START_SECONDS, Daemon
from tests.support.http import Answer, Client
from tests.support.procfs import main_children
from tests.support.userload import REFUSED, UNSURE, asked
from tests.support.waiting import eventually, pace
from tests.support.websocket import WebSocket, websocket_target

pytestmark = pytest.mark.slow

SIZES, LARGE_BYTES = [1, 700, 20_000, 400_000], 6_000_000
RETRY_SECONDS = 0.05


class User:
    """
    Takes files through their lives, one after the other, and notes what has to be there in the end.

    A file is left alone once an answer was lost: the request may still take effect.

    :param sizes: of the files, in bytes.
    """

    def __init__(self, daemon: Daemon, home: str, sizes: Sequence[int]) -> None:
        self.done = threading.Semaphore(0)
        self._daemon = daemon
        self._home = home
        self._sizes = sizes
        self._possible: dict[str, set[tuple[int, int]]] = {}
        """For each file, which version it may have, and which one under its second name; 0 is none."""

    def content(self, path: str, version: int) -> bytes:
        """The bytes of a version."""
        rng = random.Random(f"{path} {version}")
        return rng.randbytes(rng.choice(self._sizes))

    def run(self, ending: threading.Event) -> None:
        """Go on until told to end."""
        client = self._daemon.client()
        for number in count():
            if ending.is_set():
                break
            self._live(client, f"{self._home}/{number}")
        client.close()

    def _live(self, client: Client, path: str) -> None:
        before = (0, 0)
        for request, after in self._life(client, path):
            self._possible[path] = {before, after}
            answer = asked(request)
            if answer in UNSURE:
                pace(RETRY_SECONDS)
                return
            if answer in REFUSED:
                self._possible[path] = {before}
                return
            assert answer[0] in (200, 201, 204, 206), answer
            self._possible[path] = {after}
            before = after
            self.done.release()

    def _life(self, client: Client, path: str) -> Iterator[tuple[Callable[[], Answer], tuple[int, int]]]:
        first, second = self.content(path, 1), self.content(path, 2)
        yield partial(client.put, path, [first[:5000], first[5000:]]), (1, 0)
        yield partial(self._linked, client, path, first), (1, 0)
        yield partial(self._sent, client, path, second), (2, 0)
        yield partial(self._part, client, path, second), (2, 0)
        yield partial(client.patch, path, name=f"{path.rpartition('/')[2]}-moved"), (0, 2)
        yield partial(client.put, path, first), (1, 2)
        if path.endswith(("0", "5")):
            yield partial(client.delete, f"{path}-moved"), (1, 0)

    def _linked(self, client: Client, path: str, content: bytes) -> Answer:
        """Download twice by a link that works once."""
        made = client.link(path)
        if made.status != 201:
            return made
        target = f"/download/{made.json()['token']}"
        answers = [client.request("GET", target) for _ in range(2)]
        assert [answer.body for answer in answers if answer.status == 200] in ([content], [])
        return made

    def _sent(self, client: Client, path: str, content: bytes) -> Answer:
        """Upload by a WebSocket."""
        with WebSocket(client, websocket_target(path, f"mode=upload&size={len(content)}")) as upload:
            if upload.open:
                upload.send(content)
                if upload.receive_all()[1] != 1000:
                    raise EOFError("whether it was stored isn't known")
            return replace(upload.answer, status=201) if upload.open else upload.answer

    def _part(self, client: Client, path: str, content: bytes) -> Answer:
        answer = client.get(path, headers={"Range": "bytes=-1000"})
        assert answer.status != 206 or answer.body == content[-1000:]
        return answer

    def verify(self, client: Client) -> None:
        """Nothing that was acknowledged is lost, torn or doubled."""
        for path, possible in self._possible.items():
            found = [client.get(name) for name in (path, f"{path}-moved")]
            assert {answer.status for answer in found} <= {200, 404}
            held = [answer.body if answer.status == 200 else None for answer in found]
            wanted = [[self.content(path, each) if each else None for each in versions] for versions in possible]
            assert held in wanted, f"{path}: {found} instead of versions {possible}"


@pytest.mark.full_if(seed=1)
@pytest.mark.parametrize("seed", [1, 2])
def test_killed_under_mixed_load(start_daemon: StartDaemon, seed: int) -> None:
    """Whichever process is killed, and when: what was acknowledged is there, and nothing is left behind."""
    daemon = start_daemon({**SETTINGS, "limits": ROOMY_LIMITS})
    users = [User(daemon, f"/{number}", SIZES) for number in range(3)] + [User(daemon, "/large", [LARGE_BYTES])]
    rng = random.Random(seed)
    victims = ["worker", "all workers", "fork server"]
    rng.shuffle(victims)
    with Alongside(user.run for user in users):
        for victim in (*victims, "main process"):
            for user in rng.choices(users, k=rng.randrange(5, 15)):
                assert user.done.acquire(timeout=30), "a user got no answers"
            pace(rng.random() / 50)
            kill(daemon, victim, rng)
    for user in users:
        user.verify(daemon.client())
    assert daemon.terminate() == 0
    assert not list((daemon.root / "staging").iterdir())
    assert_clean(daemon)


def kill(daemon: Daemon, victim: str, rng: random.Random) -> None:
    """Kill a process, and wait until the node is whole again."""
    (fork_server,), crew = main_children(daemon.pid), workers(daemon)
    if victim == "main process":
        daemon.kill()
        for other in (fork_server, *crew):
            eventually(partial(has_ended, other), what="the end of all processes")
        daemon.start()
        return
    killed = [rng.choice(crew)] if victim == "worker" else crew
    for each in [fork_server] if victim == "fork server" else killed:
        os.kill(each, signal.SIGKILL)
    # Another fork server imports everything anew, as the first one did.
    eventually(partial(has_others, daemon, set(killed)), within_seconds=START_SECONDS, what="the new workers")


def has_ended(pid: int) -> bool:
    """Whether a process is gone, or only its exit status is left."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] == "Z"
    except FileNotFoundError, ProcessLookupError:
        return True
