"""Backups of several copies of one store into one directory, with real daemons."""

import json
import shlex
import shutil
from contextlib import ExitStack, closing
from functools import cached_property
from pathlib import Path

import pytest

from tests.support.advice import follows_advice
from tests.support.daemon import Daemon, callfs
from tests.support.postgres import shared_server
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow


class Copies:
    def __init__(self, folder, stack):
        self.folder, self.backups, self._stack, self._count = folder, folder / "backups", stack, 0
        self._first = None

    @cached_property
    def original(self):
        return self.empty().start()

    def empty(self, **settings):
        self._count += 1
        (folder := self.folder / f"node-{self._count}").mkdir()
        if self._first is not None:
            settings["auth"] = self._first.settings["auth"]
        node = self._stack.enter_context(closing(Daemon(folder, settings)))
        self._first = self._first or node
        node.keys = self._first.keys
        node.write_config()
        return node

    def clone(self, node):
        node.terminate()
        clone = self.empty()
        shutil.copytree(node.root, clone.root, dirs_exist_ok=True)
        for each in node.database.parent.glob(f"{node.database.name}*"):
            shutil.copy(each, clone.database.parent)
        node.start()
        return clone.start()

    def restored(self, source=None):
        run("restore", node := self.empty(), source or self.backups)
        return node.start()

    def back_up(self, node, *options, status=0):
        return json.loads(run("backup", node, "--json", "--keep=1", *options, self.backups, status=status).stdout)

    def restore_files(self, status=0):
        """Return the names of the files that a restore gives, and its messages."""
        shutil.rmtree(target := self.folder / "out", ignore_errors=True)
        done = callfs("restore", "--json", "--to", str(target), str(self.backups))
        assert done.returncode == status, done.stderr
        report = json.loads(done.stdout)
        assert all(each["message"] in done.stderr for each in report.get("warnings", ()))
        assert ("warnings" in report) == ("is not restored" in done.stderr)
        return {each.name for each in target.glob("*")}, done.stderr

    @property
    def paths(self):
        return {str(each) for each in self.backups.glob("2*")}


@pytest.fixture
def copies(tmp_path):
    with ExitStack() as stack:
        yield Copies(tmp_path, stack)


def run(command, node, *options, status=0):
    done = callfs(*command.split(), "-c", str(node.config_path), *map(str, options))
    assert done.returncode == status, done.stdout + done.stderr
    return done


def put(node, name):
    with closing(node.client()) as client:
        assert client.request("PUT", f"/v1/files/{name}", name.encode() * 20_000).status == 201
    return node


def finding(node):
    with closing(node.client("carol")) as client:
        found = client.request("GET", "/v1/status").json()["findings"]
    return next((each for each in found if each["code"] in ("backup_diverged", "backup_second_writer")), None)


def shown(node, code):
    return eventually(lambda: (each := finding(node)) and each["code"] == code and each, what=code)


@follows_advice("callfs.jobs.health.second_copy", "the server to keep", "no longer backs up to that directory")
def test_a_forgotten_restore(copies):
    original = put(copies.original, "monday")
    copies.back_up(original)
    run("restore", isolated := copies.empty(server={"trial": True}), copies.backups)
    assert [each.stat().st_nlink for each in isolated.blobs()] == [1]
    trial = copies.restored()
    assert not copies.back_up(trial)["diverged"]
    tuesday = copies.back_up(put(original, "tuesday"), status=1)
    assert (tuesday["diverged"], shown(original, "backup_diverged")["alarm"]) == (True, "backup")
    stale = copies.back_up(trial)["path"]
    warning = shown(trial, "backup_second_writer")
    assert (tuesday["path"] in warning["text"], warning["alarm"]) == (True, None)
    names, messages = copies.restore_files()
    assert (names, stale in messages, copies.paths) == ({"monday", "tuesday"}, True, {tuesday["path"], stale})

    Path(warning["next_step"].rpartition(" delete ")[2]).unlink()
    eventually(lambda: finding(trial) is None)
    advice = finding(original)["next_step"].partition("run callfs ")[2].partition(";")[0]
    assert callfs(*shlex.split(advice)).returncode == 0
    eventually(lambda: finding(original) is None)
    assert "another installation" in copies.back_up(put(trial, "test"), status=1)["errors"][0]["message"]
    assert copies.restore_files()[0] == {"monday", "tuesday"}


def test_a_clone_has_its_own_line(copies):
    original = put(copies.original, "common")
    clone = copies.clone(original)
    newest = copies.back_up(put(original, "original"))["path"]
    for _ in range(2):
        result = copies.back_up(clone, status=1)
    assert ("second copy" in result["errors"][0]["message"], copies.paths) == (True, {newest, result["path"]})
    assert copies.restore_files()[0] == {"common", "original"}

    changed = copies.back_up(put(clone, "clone"), "--keep=5", status=1)["path"]
    names, messages = copies.restore_files(status=1)
    assert (names, newest in messages, changed in messages) == (set(), True, True)
    assert "several copies" in run("restore", copies.empty(), copies.backups, status=1).stderr
    newer = copies.back_up(original, "--keep=5")["path"]
    run("backup", clone, "--verify", copies.backups)
    assert "Only the backups" in run("backup", clone, "--prune", "--keep=1", copies.backups, status=1).stderr
    assert copies.paths == {newest, newer, changed}

    for _ in range(3):  # the clone is no longer active, but a restore would still have to ask
        newer = copies.back_up(original)["path"]
    assert "a restore would not choose" in shown(original, "backup_second_writer")["text"]

    chosen = copies.restored(changed)
    assert not copies.back_up(chosen)["diverged"]
    names, messages = copies.restore_files()
    assert (names, newer in messages) == ({"common", "clone"}, True)


def test_a_search_stays_on_its_line(copies):
    def search(path, status):
        target = copies.folder / "found"
        return run("restore", original, "--search", "--path", path, "--to", target, copies.backups, status=status)

    clone = copies.clone(original := put(copies.original, "report"))
    with closing(original.client()) as client:
        client.put("/report", b"tuesday")
        copies.back_up(original)
        other = copies.back_up(put(clone, "only-there"), status=1)["path"]
        client.delete("/report")
    copies.back_up(original, "--keep=5", "--take-over")
    search("/report", 0)
    assert (copies.folder / "found/report").read_bytes() == b"tuesday"
    assert f"has it; specify {other}" in search("/only-there", 3).stderr


@pytest.mark.postgres
def test_only_a_stale_export_diverges(copies):
    def migrated(node, export, **settings):
        shutil.copytree(node.root, (new := copies.empty(**settings)).root, dirs_exist_ok=True)
        run("metadata import", new, export)
        return new.start()

    node, stale, fresh = copies.original, copies.folder / "stale.jsonl", copies.folder / "fresh.jsonl"
    run("metadata export", put(node, "first"), stale)
    copies.back_up(put(node, "second"))
    put(node.restart(), "third").terminate()
    run("metadata export", node, fresh)
    moved = migrated(node, fresh, metadata_store={"type": "postgres", "dsn": shared_server().new_schema()})
    for name in ("fourth", "fifth"):
        assert copies.paths != {newest := copies.back_up(put(moved, name))["path"]}
        assert copies.paths == {newest}
    assert copies.back_up(migrated(node, stale), status=1)["diverged"]
    assert len(copies.restore_files()[0]) == 5


def test_a_salvaged_store_continues_and_keeps_the_last_earlier_backup(copies):
    copies.back_up(put(copies.original, "first"))
    node = copies.restored()
    earlier = copies.back_up(put(node, "second"))["path"]
    node.terminate()
    with open(node.database, "r+b") as database:
        database.write(b"damaged" * 10)
    callfs("fsck", "--salvage", "-c", str(node.config_path))
    for _ in range(2):
        newest = copies.back_up(node if node.running else node.start())["path"]
        assert copies.paths == {earlier, newest}
    names, messages = copies.restore_files()
    assert (names, earlier in messages) == ({"first", "second"}, True)
    assert f"run: rm -r {earlier}\n" in run("backup", node, copies.backups).stderr
