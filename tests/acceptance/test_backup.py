"""Backup and restore: on every metadata store, and killed in the middle."""

import hashlib
import json
import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextvars import Context
from pathlib import Path
from typing import Any

import pytest

from callfs.backends.localfs.labels import Label, read_label
from callfs.runtime import written_file
from tests.acceptance.conftest import StartDaemon
from tests.backends.peer.support import AS_PEER
from tests.support.daemon import Daemon, callfs
from tests.support.forking import run
from tests.support.ports import free_port
from tests.support.postgres import running
from tests.support.redis import RedisServer
from tests.support.waiting import eventually
from tests.tiers import sized

MANY = sized(1_100, 10_000)  # more than one page of a restore
OTHER_USER = 54321
KILLED_PARTWAY = """
import itertools, os, runpy, signal, sys
directory, links = sys.argv.pop(1), itertools.count()
def audit(event, arguments):
    if event == "os.link" and os.fspath(arguments[1]).startswith(directory) and next(links) == 100:
        os.kill(os.getpid(), signal.SIGKILL)
sys.addaudithook(audit)
runpy.run_module("callfs", run_name="__main__")
"""


def command(daemon: Daemon, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Run a command of ``callfs`` with a node's configuration."""
    return callfs(*arguments, "-c", str(daemon.config_path), folder=daemon.folder, timeout_seconds=120)


class Place:
    """
    A node, with a metadata store that can be replaced by an empty one.

    :param kind: of the store.
    """

    def __init__(self, folder: Path, kind: str, servers: dict[str, Any]) -> None:
        self.kind = kind
        self.servers = servers
        self.daemon = Daemon(
            folder, {"backend": {"inline_max_size": 0}, "metadata_store": self.empty_store(folder)}
        )
        if kind == "raft":
            raft = {"bootstrap": True, "bind_addr": f"127.0.0.1:{free_port()}", "data_dir": str(folder / "raft")}
            self.daemon.write_config({"raft": raft})

    def empty_store(self, folder: Path) -> dict[str, Any]:
        """The settings of a store with nothing in it."""
        match self.kind:
            case "postgres":
                return {"type": "postgres", "dsn": self.servers["postgres"].new_schema()}
            case "redis":
                self.servers["number"] = number = self.servers.get("number", 0) + 1
                return {
                    "type": "redis",
                    "redis_addr": self.servers["redis"].address,
                    "redis_key_prefix": f"store-{number}:",
                }
        return {"type": self.kind}

    def lose(self) -> None:
        """As a lost disk does: root folder and metadata are gone."""
        folder = self.daemon.folder
        shutil.rmtree(self.daemon.root)
        shutil.rmtree(folder / "raft", ignore_errors=True)
        self.daemon.database.unlink(missing_ok=True)
        self.daemon.write_config({"metadata_store": self.empty_store(folder)})


@pytest.fixture(scope="module")
def servers(needs_redis: None, needs_postgres: None) -> Iterator[dict[str, Any]]:
    """The database servers."""
    redis = RedisServer().start()
    with running() as postgres:
        yield {"postgres": postgres, "redis": redis}
    redis.stop()


@pytest.mark.parametrize("kind", ["sqlite", "postgres", "redis", "raft"])
def test_lost_disk(tmp_path: Path, servers: dict[str, Any], kind: str) -> None:
    """After the loss of everything the files are as they were at the backup, and those removed before aren't."""
    place = Place(tmp_path, kind, servers)
    daemon, backups = place.daemon, tmp_path / "backups"
    try:
        client = daemon.start().client()
        contents = {f"/d/{number}": b"%d" % number * 1000 for number in range(30)}
        for path, content in contents.items():
            client.stored(path, content)
        assert command(daemon, "backup", str(backups)).returncode == 0
        client.delete("/d/1")
        client.patch("/d/2", name="renamed")
        client.put("/d/3", b"changed")
        done = command(daemon, "backup", "--keep", "1", str(backups))
        assert done.returncode == 0, done.stderr
        (kept,) = backups.iterdir()
        assert len(list(kept.glob("blobs/*/*"))) == 29
        client.stored("/later")
        daemon.kill()
        place.lose()
        done = command(daemon, "restore", str(backups))
        assert done.returncode == 0, done.stderr
        assert "Clean" in done.stdout
        client = daemon.start().client()
        expected = {path: content for path, content in contents.items() if path not in ("/d/1", "/d/2", "/d/3")}
        expected |= {"/d/renamed": contents["/d/2"], "/d/3": b"changed"}
        assert {f"/d/{name}" for name in client.names("/d")} == expected.keys()
        assert {path: client.content(path) for path in expected} == expected
        assert not client.exists("/later")
    finally:
        daemon.close()


def test_refused(tmp_path: Path) -> None:
    """What doesn't fit is refused and stays as it is: no disk, another node's backup, other files, no backup."""
    daemon, other = Daemon(_made(tmp_path / "one")), Daemon(_made(tmp_path / "other"))
    try:
        for each in (daemon, other):
            each.start().client().stored("/f", each.folder.name.encode())
        backups = str(tmp_path / "backups")
        assert command(daemon, "backup", backups).returncode == 0
        assert "another CallFS" in command(daemon, "restore", backups).stderr
        other.terminate()
        mounted = other.root.rename(tmp_path / "mounted")
        other.root.mkdir()
        assert "check that its disk is mounted" in command(other, "backup", backups).stderr
        other.root.rmdir()
        mounted.rename(other.root)
        assert "other files" in command(other, "restore", backups).stderr
        other.write_config({"instance_discovery": {"instance_id": "node-2"}})
        assert "backup of node node-1" in command(other, "restore", backups).stderr
        assert "no completed backup" in command(other, "restore", str(tmp_path)).stderr
        other.write_config({"instance_discovery": {"instance_id": "node-1"}})
        assert other.start().client().content("/f") == b"other"
    finally:
        daemon.close()
        other.close()


def test_damaged_file(start_daemon: StartDaemon, tmp_path: Path) -> None:
    """A file whose bytes have changed on the disk comes back from the backup, and all others stay as they are."""
    daemon, backups = start_daemon(), str(tmp_path / "backups")
    client = daemon.client()
    client.stored("/f", b"content")
    assert command(daemon, "backup", backups).returncode == 0
    client.stored("/later", b"later")
    daemon.terminate()
    blob = daemon.blob_of(b"content")
    blob.unlink()  # the backup's is the same file
    blob.write_bytes(b"c0ntent")
    done = command(daemon, "restore", "--deep", backups)
    assert (done.returncode, blob.read_bytes()) == (0, b"content"), done.stderr
    assert daemon.start().client().content("/later") == b"later"


def test_damaged_backup(start_daemon: StartDaemon, tmp_path: Path) -> None:
    """Both commands name damaged files and exit with 1. An older backup supplies what the newest one lacks."""
    daemon, backups = start_daemon(), tmp_path / "backups"
    for name in ("rotten", "intact"):
        daemon.client().stored(f"/{name}", name.encode())
    done = command(daemon, "backup", str(backups))
    assert "the metadata of 2 files (12 B) and 2 blobs (12 B)" in done.stdout
    (older,) = backups.iterdir()
    daemon.client().stored("/hopeless", b"hopeless")
    daemon.blob_of(b"hopeless").write_bytes(b"HOPELESS")
    done = command(daemon, "backup", str(backups))
    assert done.returncode == 1
    assert re.findall(r"^damaged .*: (.*)", done.stderr, re.MULTILINE) == ["/hopeless"]
    (newer,) = set(backups.iterdir()) - {older}
    blob = newer / daemon.blob_of(b"rotten").relative_to(daemon.root)
    blob.unlink()
    blob.write_bytes(b"ROTTEN")
    daemon.kill()
    daemon.database.unlink()
    shutil.rmtree(daemon.root)
    for name, good in (("metadata.jsonl", "alice"), ("backup.json", '"store_id": "')):
        text = (newer / name).read_text()
        (newer / name).write_text(text.replace(good, f"{good}0"))
        done = command(daemon, "restore", str(backups))
        assert (done.returncode, name in done.stderr, daemon.root.exists()) == (1, True, False)
        assert re.search("specify its directory|Specify the directory", done.stderr)
        (newer / name).write_text(text)
    done = command(daemon, "restore", str(backups))
    assert (done.returncode, "Clean" in done.stdout) == (1, False)
    assert re.findall(r"^damaged .*: (.*)", done.stderr, re.MULTILINE) == ["/hopeless", "/rotten"]
    assert "the metadata of 3 files (20 B) and 1 blob (6 B)" in done.stdout
    assert "Recovered and verified 1 blob (6 B)" in command(daemon, "restore", str(older)).stdout
    assert daemon.start().client().content("/rotten") == b"rotten"


def test_nothing_to_restore(start_daemon: StartDaemon, tmp_path: Path) -> None:
    """A store that has its metadata does not get deleted files back, and says so. A lost disk is still restored."""
    daemon, backups = start_daemon(), str(tmp_path / "backups")
    for path in ("/kept", "/deleted"):
        daemon.client().stored(path)
    assert command(daemon, "backup", backups).returncode == 0
    daemon.client().delete("/deleted")
    daemon.terminate()
    done = command(daemon, "restore", backups)
    assert (done.returncode, done.stdout) == (1, "")
    assert "nothing was restored" in done.stderr
    assert "use --deep" in done.stderr
    done = command(daemon, "restore", "--deep", backups)
    assert (done.returncode, "nothing was restored" in done.stderr, "--deep" in done.stderr) == (1, True, False)
    shutil.rmtree(daemon.root)
    done = command(daemon, "restore", backups)
    assert done.returncode == 0, done.stderr
    assert "Deleted files were not restored" in done.stdout


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_killed(tmp_path: Path) -> None:
    """With many files a backup and a restore are killed in the middle; called again, each does all of it."""
    daemon, backups = Daemon(tmp_path), tmp_path / "backups"
    try:
        daemon.start()

        def upload(part: int) -> None:
            client = daemon.client()
            for number in range(part, MANY, 8):
                client.stored(f"/d{number % 10}/{number}", b"%d" % number)
                if number % 100 == 7:
                    client.delete(f"/d{number % 10}/{number}")
                elif number % 100 == 8:
                    client.patch(f"/d{number % 10}/{number}", name=f"renamed-{number}")
            client.close()

        with ThreadPoolExecutor(8) as threads:
            list(threads.map(upload, range(8)))
        _killed(daemon, "backup", backups, backups / "unfinished")
        assert "no completed backup" in command(daemon, "restore", str(backups)).stderr
        done = command(daemon, "backup", str(backups))
        assert done.returncode == 0, done.stderr
        daemon.kill()
        daemon.database.unlink()
        daemon.root.rename(tmp_path / "lost")
        _killed(daemon, "restore", backups, daemon.root / "blobs")
        status, _said = daemon.refuses_to_start()
        assert status == 1
        done = command(daemon, "restore", str(backups))
        assert done.returncode == 0, done.stderr
        client = daemon.start().client()
        names = {f"d{n}/{name}" for n in range(10) for name in client.names(f"/d{n}")}
        assert len(names) == MANY - MANY // 100
        for number in (0, 108, MANY - 1):
            name = f"renamed-{number}" if number % 100 == 8 else number
            assert client.content(f"/d{number % 10}/{name}") == b"%d" % number
        assert daemon.fsck("--deep").returncode == 0
        daemon.terminate()
        daemon.database.unlink()
        done = daemon.fsck("--rebuild-metadata")
        assert (done.returncode, done.stdout) == (0, f"Rebuilt the metadata of {len(names)} files.\n")
        assert daemon.start().client().content(f"/d9/{MANY - 1}") == b"%d" % (MANY - 1)
    finally:
        daemon.close()


@pytest.mark.root
def test_backup_by_root(start_daemon: StartDaemon, tmp_path: Path) -> None:
    """What root backs up into another user's folder belongs to that user, and so does what root restores."""
    daemon, backups = start_daemon(), tmp_path / "backups"
    daemon.client().stored("/f")
    backups.mkdir()
    if os.geteuid() == 0:
        os.chown(backups, OTHER_USER, OTHER_USER)
    assert command(daemon, "backup", str(backups)).returncode == 0
    made = [path for path in backups.glob("**/*") if path.is_dir() or path.suffix]
    assert len(made) > 4
    assert {path.stat().st_uid for path in made} == {backups.stat().st_uid}
    daemon.kill()
    shutil.rmtree(daemon.root)
    daemon.database.unlink()
    daemon.root.mkdir()
    if os.geteuid() == 0:
        os.chown(daemon.root, OTHER_USER, OTHER_USER)
    assert command(daemon, "restore", str(backups)).returncode == 0
    assert {path.stat().st_uid for path in daemon.root.rglob("*")} == {backups.stat().st_uid}


def test_no_backup(start_daemon: StartDaemon) -> None:
    """After the loss of the database files are where they were written; what has no label is kept, too."""
    daemon = start_daemon()
    client = daemon.client()
    client.stored("/a/b c/1", b"one")
    client.stored("/a/2", b"old")
    client.put("/a/2", b"new")
    client.stored("/gone")
    client.delete("/gone")
    eventually(lambda: len(daemon.blobs()) == 2, what="the end of blobs that no file has")
    client.stored("/before", b"renamed")
    client.patch("/before", name="after")
    client.stored("/part", b"moved away")
    client.patch("/part", name="whole")
    client.stored("/part", b"later")
    client.stored("/unlabelled", b"bare")
    os.removexattr(daemon.blob_of(b"bare"), "user.callfs")
    identity = json.loads((daemon.root / "identity.json").read_bytes())
    assert "is not empty" in _rebuilt_in_vain(daemon)
    assert json.loads((daemon.root / "identity.json").read_bytes()) == identity
    daemon.database.unlink()
    done = daemon.fsck("--rebuild-metadata")
    assert done.returncode == 0, done.stderr
    assert "every file is now private" in done.stderr
    # Other nodes and a bucket, whose files have no names now, don't take the new store for the old one.
    now = json.loads((daemon.root / "identity.json").read_bytes())
    assert now["store_id"] != identity["store_id"]
    assert now["root_id"] == identity["root_id"]
    client = daemon.start().client()
    assert client.content("/a/b c/1") == b"one"
    assert client.content("/a/2") == b"new"
    assert client.content("/before") == b"renamed"
    assert client.get("/a/2")["X-CallFS-Owner"] == "alice"
    assert client.names("/") == ["a", "before", "part", "recovered"]
    assert client.content("/part") == b"later"
    assert daemon.client("bob").get("/before").status in (403, 404)
    assert daemon.client("bob").get("/a/2").status == 404
    client = daemon.client("carol")
    recovered = {client.content(f"/recovered/{name}") for name in client.names("/recovered")}
    assert recovered == {b"bare", b"moved away"}
    assert daemon.fsck("--deep").returncode == 0


def test_no_backup_of_small_files(start_daemon: StartDaemon) -> None:
    """Their labels are short, and they come back all the same with their digests; damage is still found."""
    daemon = start_daemon()
    folder = "/photos/2026/holidays/thumbnails"
    for name in ("intact", "spoilt"):
        daemon.client().stored(f"{folder}/{name}", name.encode())
    digest = daemon.client().get(f"{folder}/intact")["Repr-Digest"]
    assert len(os.getxattr(daemon.blob_of(b"intact"), "user.callfs")) <= 64
    assert daemon.terminate() == 0
    daemon.blob_of(b"spoilt").write_bytes(b"SPOILT")
    daemon.database.unlink()
    done = daemon.fsck("--rebuild-metadata")
    assert done.returncode == 1
    assert f"damaged: {folder}/spoilt" in done.stderr
    checked = daemon.fsck("--deep")
    assert checked.returncode != 0
    assert f"{folder}/spoilt" in checked.stdout
    assert f"{folder}/intact" not in checked.stdout
    answer = daemon.start().client().get(f"{folder}/intact")
    assert (answer.body, answer["Repr-Digest"]) == (b"intact", digest)


def test_no_backup_and_an_unreadable_blob(start_daemon: StartDaemon) -> None:
    """It is named, and the other files get their names back."""
    daemon = start_daemon()
    daemon.client().stored("/kept", b"kept")
    daemon.client().stored("/lost", b"lost")
    assert daemon.terminate() == 0
    blob = daemon.blob_of(b"lost")
    blob.unlink()
    blob.mkdir()
    daemon.database.unlink()
    assert f"Cannot read the blob {blob.name}" in daemon.fsck("--rebuild-metadata").stderr
    assert daemon.start().client().content("/kept") == b"kept"


def test_written_elsewhere(start_daemon: StartDaemon) -> None:
    """What another node stores here carries the path, too, and the user there."""
    daemon = start_daemon()
    blob_id = "0" * 26
    told = {
        "Authorization": f"Bearer {daemon.internal_secret}",
        **AS_PEER,
        "X-CallFS-Written-Path": "/a%20b/%C3%A4",
        "X-CallFS-Written-At": "1234",
        "X-CallFS-Request-ID": "0123456789abcdef",
        "X-CallFS-User": "bob",
    }
    client = daemon.client(None)
    assert client.request("PUT", f"/v1/internal/blobs/{blob_id}", b"content", told).status == 201
    label = read_label(str(daemon.root / "blobs" / "00" / blob_id))
    assert label == Label("/a b/ä", "bob", hashlib.sha256(b"content").digest(), 1234)
    relocated = told | Context().run(
        lambda: written_file.set_written_path("/f", 1234, "alice") or written_file.headers()
    )
    assert client.request("PUT", f"/v1/internal/blobs/01{blob_id[2:]}", b"content", relocated).status == 201
    assert read_label(str(daemon.root / "blobs" / "00" / f"01{blob_id[2:]}")).user == "alice"


def _rebuilt_in_vain(daemon: Daemon) -> str:
    daemon.terminate()
    done = daemon.fsck("--rebuild-metadata")
    assert done.returncode == 1
    return done.stderr


def _killed(daemon: Daemon, name: str, backups: Path, growing: Path) -> None:
    """Kill a command when it has linked some, but not all, of the blobs into a directory."""
    arguments = [str(growing), name, str(backups), "-c", str(daemon.config_path)]
    done = run([sys.executable, "-c", KILLED_PARTWAY, *arguments], folder=daemon.folder)
    assert done.returncode == -signal.SIGKILL, done.stderr
    assert 0 < len(list(growing.glob("**/??/*"))) < MANY // 2


def _made(folder: Path) -> Path:
    folder.mkdir()
    return folder


def test_files_in_shards(start_daemon: StartDaemon, tmp_path: Path) -> None:
    """A backup has them whole. So has a rebuilt store."""
    daemon = start_daemon({"erasure": {"enabled": True}})
    client, content = daemon.client(), bytes(range(256)) * 5000
    client.stored("/moved", content)
    assert client.patch("/moved", backend="erasure").status == 200
    assert client.put("/coded", content, "erasure=true").status == 201
    assert command(daemon, "backup", str(tmp_path / "backups")).returncode == 0
    daemon.terminate()
    daemon.database.unlink()
    daemon.root.rename(tmp_path / "lost")
    done = command(daemon, "restore", str(tmp_path / "backups"))
    assert done.returncode == 0, done.stderr
    client = daemon.start().client()
    assert client.content("/moved") == client.content("/coded") == content
    daemon.terminate()
    daemon.database.unlink()
    done = daemon.fsck("--rebuild-metadata")
    assert (done.returncode, done.stdout) == (0, "Rebuilt the metadata of 2 files.\n")
    client = daemon.start().client()
    assert client.content("/moved") == client.content("/coded") == content
