"""``callfs sync --watch`` as a process between two servers, and the target's status and routes."""

import os
import shutil
import sqlite3
import sys
from contextlib import ExitStack, closing
from dataclasses import replace

import pytest
from msgspec import structs

from callfs.client import Client, Conflict, NotADirectory, PermissionDenied, PreconditionFailed, SyncState
from callfs.fs import sync_targets
from callfs.jobs.health.sync_targets import describe
from callfs.metadata.sync_targets import SyncTarget
from tests.acceptance.conftest import start_daemon
from tests.support.advice import follows_advice
from tests.support.daemon import callfs
from tests.support.feed import SHORT_FEED
from tests.support.following import local_snapshot, log_in, remote_snapshot, without_attributes
from tests.support.forking import begin, child_environment
from tests.support.waiting import eventually

__all__ = ["start_daemon"]

PAIR = ("main:/projects", "offsite:/projects")
STATE = SyncState(session="1", source="https://main/x", store_id="s", cursor="c", is_watching=True)


class Sites:
    """A main server with a read key, and a second one whose ``/projects`` is set up as the guide says."""

    def __init__(self, start_daemon, folder, stack):
        self.folder, self._stack, self.log = folder, stack, folder / "sync.log"
        self.main, self.offsite = (start_daemon({"server": {"workers": 1}}) for _ in range(2))
        self.source, self.target = (
            stack.enter_context(Client(each.origin, each.keys["carol"])) for each in (self.main, self.offsite)
        )
        self.source.write("/projects/a/1", b"one")
        key = self.target.add_user("mirror", restricted=True, quota={"bytes": 10**6}).key
        self.target.create_share("/projects", {"user:mirror": "write"})
        self.target.change("/projects", owner="mirror")
        self.target.set_policy("/projects", history={"keep": 3600, "firm": True})
        self.environment = {f"XDG_{name}_HOME": str(folder / name) for name in ("CONFIG", "STATE", "CACHE")}
        reader = self.source.create_key(path="/projects", level="read").key
        log_in(self.environment, main=(self.main.origin, reader), offsite=(self.offsite.origin, key))

    def watch(self, pair=PAIR):
        with self.log.open("w") as log:
            command = [sys.executable, "-m", "callfs", "sync", *pair, "--delete", "--watch", "-v"]
            environment = child_environment(self.environment)
            process = begin(command, stdout=log.fileno(), stderr=log.fileno(), environment=environment)
        self._stack.callback(process.kill)
        return process

    def run(self, *arguments):
        return callfs("sync", *arguments, environment=self.environment)

    def wait_for(self, text):
        eventually(lambda: text in self.log.read_text(), within_seconds=30, what=text)

    def copy(self):
        return remote_snapshot(self.target, "/projects")

    def wait_equal(self):
        def names(client):
            return [(each.path, each.sha256) for each in client.list("/projects", recursive=True, details=True)]

        eventually(lambda: names(self.source) == names(self.target), within_seconds=30, what="equal trees")

    def finding(self):
        return next((each for each in self.target.status()["findings"] if each["subject_kind"] == "sync"), None)

    def trim_feed(self):
        """Restart the main server with a feed that keeps one entry."""
        self.main.terminate()
        self.main.start(launcher=SHORT_FEED)
        with closing(sqlite3.connect(self.main.database)) as database:
            count = "SELECT count(*) FROM records WHERE key LIKE 'change/%'"
            eventually(lambda: database.execute(count).fetchone() == (1,), what="the trimming")

    def restore(self, backup):
        self.erase()
        restored = callfs("restore", "-c", str(self.main.config_path), str(backup))
        assert restored.returncode == 0, restored.stderr
        self.main.start()

    def snapshot(self):
        """Copy the main server's database file, and return a function that puts the copy back."""
        copy = self.folder / "snapshot.sqlite3"
        with closing(sqlite3.connect(self.main.database)) as database, closing(sqlite3.connect(copy)) as target:
            database.backup(target)

        def revert():
            self.main.terminate()
            for path in self.main.folder.glob("callfs.sqlite3*"):
                path.unlink()
            shutil.copy(copy, self.main.database)
            self.main.start()

        return revert

    def erase(self):
        self.main.terminate()
        shutil.rmtree(self.main.root)
        for path in self.main.folder.glob("callfs.sqlite3*"):
            path.unlink()

    def replace_store(self):
        """Start the main server on empty disks, with a key that the sync can use."""
        self.erase()
        self.main.start()
        log_in(self.environment, main=(self.main.origin, self.main.keys["carol"]))


@pytest.fixture
def sites(start_daemon, tmp_path):
    with ExitStack() as stack:
        yield Sites(start_daemon, tmp_path, stack)


@pytest.mark.slow
def test_the_sync_survives_its_own_end_and_that_of_either_server(sites):
    process = sites.watch()
    sites.wait_for("the target is up to date")
    assert "warning" not in sites.log.read_text()
    finding = sites.finding()
    assert (finding["severity"], finding["alarm"]) == ("info", None)
    assert (finding["code"], finding["subject_name"]) == ("ok", "/projects")
    metrics = sites.offsite.client().request("GET", "/metrics").body.decode()
    assert 0 < float(metrics.partition("\ncallfs_sync_lag_seconds ")[2].split()[0]) < 60

    process.kill()
    sites.source.move("/projects/a", "/projects/b")
    sites.source.write("/projects/b/2", b"two")
    process = sites.watch()
    sites.wait_for("the target is up to date")
    assert [line for line in sites.log.read_text().splitlines() if not line.startswith("callfs")] == [
        "rename  b/",
        "copy    b/2",
    ]

    sites.offsite.kill()
    sites.source.write("/projects/3", b"three")
    sites.offsite.start()
    sites.wait_equal()

    process.kill()
    sites.main.kill()
    process = sites.watch()
    eventually(lambda: "cannot connect" in sites.finding()["text"], what="the outage in the status")
    assert sites.finding()["alarm"] is None
    sites.main.start()
    sites.source.remove("/projects/3")
    sites.wait_equal()
    assert sites.copy() == remote_snapshot(sites.source, "/projects")
    assert process.poll() is None


@pytest.mark.slow
def test_an_expired_cursor_causes_a_rescan(sites):
    process = sites.watch()
    sites.wait_for("the target is up to date")
    process.kill()
    sites.source.write("/projects/new", b"new")
    sites.source.remove("/projects/a", recursive=True)
    sites.source.write("/elsewhere", b"")
    sites.trim_feed()
    sites.watch()
    sites.wait_for("comparing everything")
    sites.wait_equal()


@pytest.mark.slow
@pytest.mark.parametrize("first", ["watch", "local watch", "single run"])
@follows_advice("callfs.jobs.health.sync_targets", "see the log", "--forget")
def test_a_different_store_never_changes_the_target(sites, first):
    pair = (PAIR[0], str(sites.folder / "copy")) if first == "local watch" else PAIR
    snapshot = (lambda: local_snapshot(pair[1])) if first == "local watch" else sites.copy
    if first == "single run":
        assert sites.run("--delete", *pair).returncode == 0
        assert sites.finding() is None
    else:
        process = sites.watch(pair)
        sites.wait_for("the target is up to date")
        assert ("keeps no history" in sites.log.read_text()) == (first == "local watch")
        process.kill()
    before = snapshot()
    sites.replace_store()
    sites.source.write("/projects/other", b"")

    assert sites.watch(pair).wait(20) == 5
    assert "is not the store" in sites.log.read_text()
    assert sites.run("--delete", *pair).returncode == 5
    assert snapshot() == before
    if first == "watch":
        assert sites.finding()["alarm"] == "sync_behind"
        assert "is not the store" in sites.finding()["text"]
        assert sites.target.status()["needs_action"]

    assert sites.run("--forget", *pair).returncode == 0
    assert (snapshot(), sites.finding()) == (before, None)
    assert sites.run("--delete", *pair).returncode == 0
    assert without_attributes(snapshot()).keys() == {"other"}


@pytest.mark.slow
@pytest.mark.parametrize("is_noticed_late", [False, True])
def test_a_source_that_was_restored_from_a_backup_never_changes_the_target(sites, is_noticed_late):
    backup = sites.folder / "backup"
    assert callfs("backup", "-c", str(sites.main.config_path), str(backup)).returncode == 0
    sites.source.write("/projects/newer", b"only at the second site")
    process = sites.watch()
    sites.wait_for("the target is up to date")
    before = sites.copy()
    if is_noticed_late:
        process.kill()
    sites.restore(backup)
    if is_noticed_late:
        for number in range(20):
            sites.source.write(f"/projects/{number}", b"")
        sites.trim_feed()
        process = sites.watch()
    assert process.wait(30) == 5
    assert "was restored" in sites.log.read_text()
    assert sites.copy() == before


@pytest.mark.slow
def test_a_source_that_was_reverted_and_trimmed_never_changes_the_target(sites):
    revert = sites.snapshot()
    sites.source.write("/projects/newer", b"only at the second site")
    process = sites.watch()
    sites.wait_for("the target is up to date")
    process.kill()
    before = sites.copy()
    revert()
    for number in range(5):
        sites.source.write(f"/projects/{number}", b"")
    sites.trim_feed()
    assert sites.watch().wait(15) == 5
    assert "was restored" in sites.log.read_text()
    assert sites.copy() == before


@pytest.mark.slow
@pytest.mark.parametrize("is_local", [False, True])
def test_a_damaged_file_costs_only_that_file(sites, is_local):
    content, local = os.urandom(900_000), sites.folder / "copy"
    sites.source.write("/projects/damaged", content)
    sites.main.blob_of(content).write_bytes(content[:-1] + bytes([content[-1] ^ 1]))
    sites.watch((PAIR[0], str(local)) if is_local else PAIR)
    sites.wait_for("/projects/damaged:")
    sites.source.write("/projects/later", b"")
    snapshot = (lambda: local_snapshot(local)) if is_local else sites.copy
    eventually(lambda: set(snapshot()) == {"a", "a/1", "later"}, what="the other files")
    eventually(lambda: is_local or sites.finding()["alarm"], what="the alarm")
    assert "retrying" not in sites.log.read_text()


@pytest.mark.slow
def test_another_role_causes_a_rescan(sites):
    key = sites.source.add_user("reader", restricted=False).key
    with Client(sites.main.origin, key) as reader:
        cursor = reader.changes("/projects", rescan=True).cursor
        sites.source.set_user("reader", admin=True)
        assert [each.kind for each in reader.changes("/projects", cursor, rescan=True).changes] == ["rescan"]


@pytest.mark.slow
def test_changes_that_a_group_membership_has_hidden_are_copied(sites):
    key = sites.source.add_user("reader", restricted=True).key
    sites.source.add_to_group("team", ["reader"])
    sites.source.set_grants("/projects", {"group:team": "read"})
    log_in(sites.environment, main=(sites.main.origin, key))
    process = sites.watch()
    sites.wait_for("the target is up to date")
    process.kill()
    sites.source.remove_from_group("team", ["reader"])
    sites.source.write("/projects/hidden", b"")
    assert sites.watch().wait(20) == 4
    assert sites.finding()["alarm"] == "sync_behind"
    sites.source.add_to_group("team", ["reader"])
    sites.watch()
    sites.wait_equal()


@pytest.mark.slow
def test_a_refused_key_is_named(sites):
    process = sites.watch()
    sites.wait_for("the target is up to date")
    (key,) = sites.source.keys()
    sites.source.revoke_key(key.id)
    sites.source.write("/projects/new", b"")
    assert process.wait(20) == 4
    for text in (sites.log.read_text(), sites.finding()["text"], sites.run(*PAIR).stderr):
        assert f"'callfs login {sites.main.origin} --name main'" in text


def test_an_unprotected_target_gets_a_warning(sites):
    log_in(sites.environment, offsite=(sites.offsite.origin, sites.offsite.keys["alice"]))
    sites.watch((PAIR[0], "offsite:/plain/copy"))
    sites.wait_for("the target is up to date")
    assert "/plain/copy has no firm retention" in sites.log.read_text()
    assert "'callfs policy set /plain --keep 30d --firm'" in sites.log.read_text()
    assert "alice has no quota" in sites.log.read_text()


# The routes


@pytest.fixture
def bob(daemon):
    with Client(daemon.origin, daemon.keys["bob"]) as client:
        yield client


def test_the_state_needs_write_and_keeps_names_from_other_users(files, bob, home):
    files.mkdir(home)
    files.save_sync_state(home, replace(STATE, checkpoint="name", problem="name"), take_over=True)
    files.set_grants(home, {"user:bob": "append"})
    for call in (
        bob.sync_state,
        bob.forget_sync_state,
        lambda path: bob.save_sync_state(path, STATE, take_over=True),
    ):
        with pytest.raises(PermissionDenied):
            call(home)
    files.set_grants(home, {"user:bob": "write"})
    assert bob.sync_state(home) == STATE
    assert files.sync_state(home).checkpoint == "name"
    with pytest.raises(PreconditionFailed):
        bob.save_sync_state(home, STATE)  # the session is alice's
    files.write(f"{home}/file", b"")
    with pytest.raises(NotADirectory):
        files.sync_state(f"{home}/file")


def test_the_state_follows_its_directory(daemon, files, home):
    files.mkdir(f"{home}/a")
    files.save_sync_state(f"{home}/a", replace(STATE, problem="\x1b[2J", needs_action=True), take_over=True)
    files.move(f"{home}/a", f"{home}/b")
    files.mkdir(f"{home}/a")
    assert files.sync_state(f"{home}/a") is None
    with Client(daemon.origin, daemon.keys["carol"]) as admin:

        def findings():
            return [
                each
                for each in admin.status()["findings"]
                if each["subject_name"] and each["subject_name"].startswith(f"{home}/")
            ]

        (finding,) = findings()
        assert finding["text"] == f"{home}/b does not have a complete copy of https://main/x yet; ?[2J"
        assert finding["alarm"] is None, "an ordinary user cannot raise one"
        files.remove(f"{home}/b")
        assert not findings()


def test_a_user_has_a_limited_number_of_targets(files, bob, home):
    paths = [f"{home}-of-bob/{number}" for number in range(sync_targets.MAX_TARGETS_PER_USER + 1)]
    for path in paths:
        bob.mkdir(path)
    with pytest.raises(Conflict, match="--forget"):  # noqa: PT012
        for path in paths:
            bob.save_sync_state(path, replace(STATE, is_watching=False), take_over=True)
    files.create_share(f"{home}/shared", {"user:bob": "write"})
    files.save_sync_state(f"{home}/shared", STATE, take_over=True)
    with pytest.raises(Conflict):
        bob.save_sync_state(f"{home}/shared", STATE, take_over=True)
    bob.remove(paths[0])
    bob.save_sync_state(path, replace(STATE, is_watching=False), take_over=True)
    bob.remove(f"{home}-of-bob", recursive=True)


def test_details_are_only_for_those_who_can_read_the_file(files, bob, home):
    files.write(f"{home}/private", b"x", private=True, tags={"a": "b"})
    (own,), (other,) = (client.list(home, details=True) for client in (files, bob))
    assert (own.sha256, own.tags) == (files.stat(own.path).sha256, {"a": "b"})
    assert (other.sha256, other.tags) == (None, {})


MINUTE = 60 * 10**6


@pytest.mark.parametrize(
    ("changes", "text", "is_alarm"),
    [
        ({}, "/p is at most 1 s behind S", False),
        ({"current_at": 86 * MINUTE, "problem": "down"}, "/p is 14 minutes behind S; down", False),
        ({"current_at": 84 * MINUTE}, "/p is 16 minutes behind S", True),
        ({"current_at": 0, "reported_at": 0}, "has not reported since 1970-01-01 00:00 UTC", True),
        ({"current_at": None}, "/p does not have a complete copy of S yet", False),
        ({"current_at": None, "reported_at": 0}, "yet; the sync has not reported", True),
        ({"current_at": None, "problem": "down"}, "yet; down", True),
        ({"problem": "full", "needs_action": True}, "behind S; full", True),
        ({"current_at": 0, "is_monitored": False}, "/p is 100 minutes behind S", False),
    ],
)
def test_the_finding(changes, text, is_alarm):
    now = 100 * MINUTE
    target = SyncTarget(
        **dict.fromkeys(("user", "session", "store_id", "cursor", "checkpoint", "problem"), ""),
        **{"source": "S", "is_watching": True, "is_monitored": True, "needs_action": False},
        **{"started_at": 0, "reported_at": now, "current_at": now},
    )
    finding = describe("/p", structs.replace(target, **changes), now)
    assert text in finding.text
    assert finding.needs_action == is_alarm
