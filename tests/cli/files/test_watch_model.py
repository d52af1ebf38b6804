"""
The model test of ``callfs sync --watch``: seeded changes at the source, between any two of the sync's requests.

The sync is also killed and cut off at such points. In the end the target must equal the source, and be as private.
"""

import os
import random
import threading
from contextlib import suppress
from pathlib import Path

import pytest

from callfs.cli.files.trees import lineage
from callfs.client import ApiError, Client, ConnectionFailed
from callfs.client.connections import ConnectionPool
from tests import tiers
from tests.support.following import Following, local_snapshot, log_in, remote_snapshot, without_attributes

NAMES = "abc"
SEEDS = range(int(os.environ.get("WATCH_SEEDS", 150 if tiers.selected == "full" else 3)))


class Killed(BaseException):
    """The end of the process."""


class Source:
    """Random changes to a tree of few names, so that paths are reused. ``keep`` makes sure that it has a file."""

    def __init__(self, client, root, chance):
        self.client, self.root, self.chance = client, root, chance
        self.log, self.count, self.lock = [], 0, threading.RLock()
        self.ever_public = {b"keep"}
        client.write(f"{root}/keep", b"keep")

    def change(self):
        existing = [entry.path for entry in self.client.list(self.root, recursive=True) if entry.name != "keep"]
        for _ in range(20):
            step = self.chance.choice(
                [self.write] * 3 + [self.move] * 4 + [self.mkdir, self.remove, self.tag, self.hide]
            )
            with suppress(ApiError):
                self.log.append(step(self.chance.choice(existing or [self.any_path()])))
                break
        entries = list(self.client.list(self.root, recursive=True))
        self.ever_public |= {
            self.client.read(entry.path) for entry in public(entries, self.root) if not entry.is_directory
        }

    def any_path(self):
        return "/".join([self.root, *self.chance.choices(NAMES, k=self.chance.randint(1, 3))])

    def write(self, existing):
        path, self.count = self.chance.choice([existing, self.any_path()]), self.count + 1
        self.client.write(path, b"%06d" % self.count)
        return f"write {path}"

    def move(self, existing):
        path = self.any_path()
        self.client.move(existing, path, overwrite=True)
        return f"move {existing} {path}"

    def mkdir(self, _):
        self.client.mkdir(path := self.any_path(), private=self.chance.random() < 0.5)
        return f"mkdir {path}"

    def remove(self, existing):
        self.client.remove(existing, recursive=True)
        return f"remove {existing}"

    def tag(self, existing):
        tags = {name: self.chance.choice([None, str(self.count)]) for name in NAMES}
        self.client.change(existing, tags=tags, metadata=tags, content_type=f"text/x-{self.count}")
        return f"tag {existing}"

    def hide(self, existing):
        self.client.change(existing, mode=0o700)
        return f"hide {existing}"


def public(entries, root):
    """Return the entries of a recursive listing that are not private, nor in a private directory."""
    private = tuple(f"{entry.path}/" for entry in entries if entry.is_private)
    return [entry for entry in entries if not f"{entry.path}/".startswith(private)]


class Target:
    """The readable entries and the content of a target on a server, or of a local one."""

    def __init__(self, client, place):
        self.client, self.place = client, place
        self.argument = str(place) if isinstance(place, Path) else f"offsite:{place}"

    def public_files(self):
        if not isinstance(self.place, Path):
            entries = public(list(self.client.list(self.place, recursive=True)), self.place)
            return {e.path[len(self.place) + 1 :]: self.client.read(e.path) for e in entries if not e.is_directory}
        found = {}
        for path in filter(Path.is_file, self.place.rglob("*")):
            with path.open("rb") as file:  # a download may replace it, and its directories only become more private
                content, relative = file.read(), str(path.relative_to(self.place))
                modes = [os.fstat(file.fileno()), *((self.place / part).stat() for part in lineage(relative))]
                if all(each.st_mode & 0o004 for each in modes):
                    found[relative] = content
        return found

    def assert_equals(self, expected, log):
        if isinstance(self.place, Path):
            assert local_snapshot(self.place) == without_attributes(expected), log
        else:
            assert remote_snapshot(self.client, self.place) == expected, log


@pytest.fixture(params=["server", "directory"])
def target(request, daemon, files, home, tmp_path, monkeypatch):
    for name in ("CONFIG", "STATE", "CACHE"):
        monkeypatch.setenv(f"XDG_{name}_HOME", str(tmp_path / name))
    login = (daemon.origin, daemon.keys["alice"])
    log_in(os.environ, main=login, offsite=login)
    yield Target(files, f"{home}/copy" if request.param == "server" else tmp_path / "copy")
    if request.param == "server":
        files.forget_sync_state(f"{home}/copy")  # a user may sync into fewer directories than there are seeds


@pytest.mark.parametrize("seed", tiers.slow_after(1, SEEDS))
def test_the_target_converges_despite_races_kills_and_outages(seed, files: Client, home, target, monkeypatch):
    chance = random.Random(seed)
    source, send = Source(files, f"{home}/main", chance), ConnectionPool.send
    is_disturbed, is_dead = True, False

    def disturb(pool, request):
        nonlocal is_dead
        if pool is files._connections or not is_disturbed:
            return send(pool, request)
        if is_dead:
            raise Killed
        if chance.random() < 0.08:
            with source.lock:
                source.change()
        fate = chance.random()
        response = send(pool, request)
        if fate < 0.012:
            response.close()
            is_dead = fate < 0.006
            source.log.append(f"{'killed' if is_dead else 'cut off'} after {request.method} {request.target}")
            raise Killed if is_dead else ConnectionFailed("cut off", sent=True)
        return response

    def start():
        # One thread for lookups and one for transfers, and no retries, keep a seed nearly repeatable.
        following = Following(f"main:{source.root}", target.argument, jobs=1)
        for client in following.task.servers._clients.values():
            client._retries._timeout_seconds = 0
        return following

    following = start()
    monkeypatch.setattr(ConnectionPool, "send", disturb)
    for _ in range(10):
        for _ in range(chance.randint(1, 5)):
            source.change()
        source.log.append("step")
        with suppress(Killed, ConnectionFailed):
            following.step()
        if is_dead:
            following.close()
            is_disturbed = is_dead = False
            following, is_disturbed = start(), True
    is_disturbed = False
    following.catch_up()
    following.close()
    target.assert_equals(remote_snapshot(files, source.root), "\n".join(source.log))
    readable = public(list(files.list(source.root, recursive=True)), source.root)
    assert {f"{source.root}/{path}" for path in target.public_files()} <= {entry.path for entry in readable}


@pytest.mark.parametrize("seed", tiers.slow_after(1, SEEDS))
def test_private_content_is_never_readable_in_the_target(seed, files: Client, home, target, monkeypatch):
    chance = random.Random(seed)
    source, send = Source(files, f"{home}/main", chance), ConnectionPool.send
    files.mkdir(f"{source.root}/a", private=True)
    following, exposed = Following(f"main:{source.root}", target.argument, jobs=1), []

    def check(pool, request):
        if pool is files._connections:
            return send(pool, request)
        with source.lock:  # no other request may change the target while it is read
            with suppress(FileNotFoundError):  # a download has renamed its partial file
                exposed.extend(set(target.public_files().values()) - source.ever_public - {b""})
            return send(pool, request)

    for _ in range(5):
        for _ in range(chance.randint(1, 8)):
            source.change()
        source.log.append("step")
        with monkeypatch.context() as patch:
            patch.setattr(ConnectionPool, "send", check)
            following.catch_up()
        assert not exposed, "\n".join(source.log)
        target.assert_equals(remote_snapshot(files, source.root), "\n".join(source.log))
    following.close()
    assert [note for note in following.notes if "up to date" not in note and "warning" not in note] == []
