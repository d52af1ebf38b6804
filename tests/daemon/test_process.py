"""What a process finds on its machine when it starts."""

import os
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace

from callfs.daemon.process import prepare_reactor, random_source, remove_stale_socket


def lock_of(path: Path) -> Path:
    """The lock that Twisted puts beside a socket, naming this process, as in a restarted container."""
    lock = Path(f"{path}.lock")
    lock.symlink_to(str(os.getpid()))
    return lock


def test_a_socket_that_was_left_behind(tmp_path: Path) -> None:
    """Where nothing accepts connections any more, socket and lock go, whatever process the lock names."""
    path = tmp_path / "http.sock"
    with socket.socket(socket.AF_UNIX) as left:
        left.bind(str(path))
    lock = lock_of(path)
    remove_stale_socket(str(path))
    assert not path.exists()
    assert not lock.is_symlink()


def test_a_lock_alone(tmp_path: Path) -> None:
    """A lock without a socket is left behind, too."""
    lock = lock_of(tmp_path / "http.sock")
    remove_stale_socket(str(tmp_path / "http.sock"))
    assert not lock.is_symlink()


def test_a_socket_in_use(tmp_path: Path) -> None:
    """Another daemon's socket stays."""
    path = tmp_path / "http.sock"
    with socket.socket(socket.AF_UNIX) as listening:
        listening.bind(str(path))
        listening.listen()
        lock = lock_of(path)
        remove_stale_socket(str(path))
        assert path.is_socket()
        assert lock.is_symlink()


def test_another_file(tmp_path: Path) -> None:
    """What isn't a socket is never removed."""
    path = tmp_path / "notes.txt"
    path.write_text("mine")
    remove_stale_socket(str(path))
    assert path.read_text() == "mine"


def test_the_reactor_uses_the_monotonic_clock() -> None:
    """Setting the wall clock does not affect timeouts."""
    reactor = SimpleNamespace()
    prepare_reactor(reactor)
    assert reactor.seconds is time.monotonic


def test_random_bytes_drawn_ahead() -> None:
    """They are as many as asked for, and never the same, also for threads that ask at once."""
    counts = [16, 10, 23] * 2000 + [10_000]
    with ThreadPoolExecutor(4) as threads:
        tokens = list(threads.map(random_source(), counts))
    assert list(map(len, tokens)) == counts
    assert len({token[:10] for token in tokens}) == len(counts)
