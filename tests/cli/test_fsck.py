"""``callfs fsck`` where a folder isn't what it seems: real folders, a real daemon before and after."""

import json
import os
import shutil
import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.support.daemon import Daemon
from tests.support.feed import SHORT_FEED, changes_target, page
from tests.support.postgres import shared_server
from tests.support.waiting import eventually

CONTENT = b"the only copy"


@pytest.fixture
def stopped(tmp_path: Path) -> Iterator[Daemon]:
    """A daemon with one file, stopped."""
    daemon = Daemon(tmp_path).start()
    try:
        daemon.client().stored("/kept", CONTENT)
        assert daemon.terminate() == 0
        yield daemon
    finally:
        daemon.close()


def unmounted(daemon: Daemon) -> Path:
    """Have an empty folder where the disk was; where the disk is."""
    disk = daemon.root.with_name("disk")
    daemon.root.rename(disk)
    daemon.root.mkdir()
    return disk


class TestWrongFolder:
    @pytest.mark.parametrize("options", [[], ["--deep"], ["--repair"], ["--remove-lost"]])
    def test_unmounted(self, stopped: Daemon, options: list[str]) -> None:
        """With an empty folder where the disk was nothing is judged, nothing removed, and the disk is asked for."""
        disk = unmounted(stopped)
        done = stopped.fsck(*options)
        assert done.returncode == 1
        assert "Mount the disk" in done.stderr
        shutil.rmtree(stopped.root)
        disk.rename(stopped.root)
        assert stopped.fsck("--deep").returncode == 0
        assert stopped.start().client().content("/kept") == CONTENT

    def test_swapped(self, stopped: Daemon) -> None:
        """A folder with an identity that isn't the registered one is refused, although the store is the same."""
        identity = stopped.root / "identity.json"
        identity.write_text(json.dumps(json.loads(identity.read_text()) | {"root_id": "5" * 32}))
        for options in ([], ["--remove-lost"], ["--adopt-root"]):
            done = stopped.fsck(*options)
            assert done.returncode == 1
            assert "5" * 32 in done.stderr


def test_node_without_a_disk(tmp_path: Path) -> None:
    """A node that has no local disk is told that there is nothing to be checked there, and where to go."""
    node = Daemon(tmp_path, {"backend": {"localfs_root_path": "", "default_backend": "s3", "s3_bucket_name": "b"}})
    checked = node.fsck("--backend", "localfs")
    assert checked.returncode == 1
    assert "backend.localfs_root_path is empty" in checked.stderr
    assert "Traceback" not in checked.stderr


def test_closed_pipe(stopped: Daemon) -> None:
    """When nothing reads its findings any more it ends, and says why."""
    reading, writing = os.pipe()
    os.close(reading)
    command = [sys.executable, "-m", "callfs", "fsck", "-c", str(stopped.config_path)]
    done = subprocess.run(command, stdout=writing, stderr=subprocess.PIPE, text=True, check=False)
    os.close(writing)
    assert done.returncode == 1
    assert done.stderr == "callfs fsck: the output: Broken pipe\n"


@pytest.mark.slow
def test_offline_changes_do_not_hide_a_reverted_database(stopped: Daemon) -> None:
    """The command makes the feed grow past a lost cursor before any node has started."""
    (database,) = stopped.config_path.parent.rglob("*.sqlite3")
    snapshot = database.with_name("snapshot")
    epoch = page(stopped.start().client(), "/", rescan="true")["epoch"]
    with closing(sqlite3.connect(database)) as source, closing(sqlite3.connect(snapshot)) as target:
        source.backup(target)
    stopped.client().stored("/lost", b"lost")
    cursor = page(stopped.client(), "/", rescan="true")["cursor"]
    assert cursor.endswith(epoch)
    assert stopped.terminate() == 0
    snapshot.replace(database)
    stopped.blob_of(CONTENT).unlink()
    assert stopped.fsck("--remove-lost").returncode == 0
    client = stopped.start().client()
    first = page(client, "/", rescan="true")["cursor"]
    for name in ("/a", "/b"):
        client.stored(name)
    assert stopped.terminate() == 0
    client = stopped.start(launcher=SHORT_FEED).client()
    eventually(
        lambda: page(client, "/", cursor=first, rescan="true")["changes"][0]["kind"] == "rescan",
        what="the trimming",
    )
    assert client.request("GET", changes_target("/", cursor=cursor, rescan="true")).refused(410, "CURSOR_EXPIRED")


def test_an_adoption_begins_an_epoch_and_a_check_does_not(stopped: Daemon) -> None:
    for options in ([], ["--remove-lost"], ["--adopt-unclaimed"]):
        assert stopped.fsck(*options).returncode == 0
    assert page(stopped.start().client(), "/", rescan="true")["epoch"].startswith("3-")


class TestAdoption:
    def test_lost_disk(self, stopped: Daemon) -> None:
        """A new folder is adopted in a lost disk's place: what was lost is reported, and removed when told to."""
        unmounted(stopped)
        done = stopped.fsck("--adopt-root", "--json")
        report = json.loads(done.stdout)
        assert (done.returncode, report["exit_status"], report["unresolved"]) == (1, 1, 1)
        assert [(each["kind"], each["path"]) for each in report["findings"]] == [("missing_blob", "/kept")]
        assert "missing_blob: /kept" in "\n".join(report["messages"])
        assert "callfs repair --deep" in done.stderr
        assert stopped.fsck("--remove-lost").returncode == 0
        assert stopped.start().client().get("/kept").status == 404

    @pytest.mark.postgres
    def test_second_node_with_the_same_name(self, tmp_path: Path) -> None:
        """A running node keeps its folder, and another one is told to take a name of its own."""
        store = {"metadata_store": {"type": "postgres", "dsn": shared_server().new_schema()}}
        for name in ("first", "second"):
            (tmp_path / name).mkdir()
        first, second = (Daemon(tmp_path / name, store) for name in ("first", "second"))
        try:
            first.start().client().stored("/kept", CONTENT)
            for refused in (second.refuses_to_start()[1], second.fsck("--adopt-root").stderr):
                assert "instance_discovery.instance_id" in refused
            assert first.fsck().returncode == 0
        finally:
            first.close()

    def test_crash_before_the_registration(self, stopped: Daemon) -> None:
        """A folder that was marked but couldn't be registered any more is adopted by the next call."""
        disk = unmounted(stopped)
        mark = json.loads((disk / "identity.json").read_text()) | {"root_id": "5" * 32}
        (stopped.root / "identity.json").write_text(json.dumps(mark))
        assert stopped.refuses_to_start()[0] == 1
        done = stopped.fsck("--adopt-root")
        assert "This node now uses the data directory" in done.stdout
        stopped.start()


class TestSetAside:
    def test_named(self, stopped: Daemon) -> None:
        """What is set aside and has a name isn't lost: it isn't removed as such, and --repair puts it back."""
        blob = stopped.blob_of(CONTENT)
        blob.rename(stopped.root / "aside" / blob.name)
        for options in ([], ["--remove-lost"]):
            done = stopped.fsck(*options)
            assert done.returncode == 1
            assert "set_aside_blob: /kept" in done.stdout
        assert stopped.fsck("--repair").returncode == 0
        assert stopped.fsck("--deep").returncode == 0
        assert stopped.start().client().content("/kept") == CONTENT
