"""The decisions of ``callfs setup --restore``, from real backups and without systemd."""

import json
import os
import pwd
import shutil
import tempfile
from dataclasses import fields
from pathlib import Path
from types import SimpleNamespace

import pytest

from callfs.cli.setup import checks, offsite, systemd
from callfs.cli.setup.installation import inspect
from callfs.cli.setup.options import Options
from callfs.cli.setup.prompts import Prompter
from callfs.cli.setup.restore import plan, target
from callfs.cli.setup.settings import Answers
from callfs.cli.store_job import TERMINAL
from callfs.encryption.keys import Key
from callfs.jobs.health.last_backup import LastBackup, record_backup
from callfs.offline.backup.verify import verify_backups
from callfs.offline.generation import IDENTITY, MANIFEST, read_manifest
from callfs.offline.offsite.repository import ADDRESS, KEEP_ALL, PASSWORD, Repository
from callfs.offline.reporting import CommandFailed
from callfs.offline.saved_settings import (
    SettingsOrder,
    collect_settings,
    format_recovery_key,
    recovery_key_file,
    settings_digest,
)
from tests.cli.backups.test_making import NOW, STORE, Node, blob_id
from tests.support.disk_calls import DiskCalls
from tests.support.postgres import shared_server
from tests.support.redis import RedisServer


class Site:
    """A server whose data directory has survived without its database."""

    def __init__(self, directory):
        self.directory, self.config_file = directory, directory / "config.json"
        self.database, self.offsite_file = directory / "db", offsite.repository_file(self.config_file)
        self.node = Node(directory, "node-1", directory / "backups")
        self.node.write("/file", b"content")
        self.variables = {ADDRESS: f"{directory}/repository", PASSWORD: "password"}
        self.backend, self.drop_in = {}, ""
        recovery_key_file(self.config_file).write_bytes(format_recovery_key(Key(1, bytes(32))))
        self.configure()

    def configure(self, **store):
        settings = {
            "server": {"listen_addr": "127.0.0.1:8443", "protocol": "http"},
            "auth": {
                "api_keys": ["k" * 32],
                "admins": ["api-user-0"],
                "single_use_link_secret": "s" * 32,
                "internal_proxy_secret": "p" * 32,
            },
            "backend": {"localfs_root_path": str(self.node.root), **self.backend},
            "metadata_store": store or {"sqlite_path": str(self.database)},
            "instance_discovery": {"instance_id": self.node.name},
        }
        self.config_file.write_text(json.dumps(settings))
        self.installation = inspect(None)

    def backup(self, timer_keeps=0, is_offsite=False, **manifest):
        generation = self.node.backup()[1]
        (generation / MANIFEST).write_text(json.dumps(json.loads((generation / MANIFEST).read_text()) | manifest))
        self.offsite_file.write_bytes(Repository(self.variables).as_file())
        SettingsOrder(self.installation.load(), self.node.backups, timer_keeps, is_offsite).save(generation, None)
        self.offsite_file.unlink()
        shutil.copy(generation / IDENTITY, self.node.root)
        last = LastBackup(
            at=read_manifest(generation).at, store_id=STORE, scope="node", destination=str(generation)
        )
        record_backup(self.installation.config, last)
        return generation

    def plan(self, **given):
        options = dict.fromkeys(each.name for each in fields(Options)) | {"restore": str(self.node.backups)} | given
        scratch = Path(tempfile.mkdtemp(dir=self.directory))
        return plan.RestorePlan(Options(**options), self.installation, Prompter(True, True), scratch, TERMINAL)

    def write_settings(self, **given):
        self.run_steps("Write", **given)

    def run_steps(self, prefix, **given):
        for step in self.plan(**given).steps:
            if step.text.startswith(prefix):
                step.run()


@pytest.fixture
def site(tmp_path, monkeypatch):
    unit = SimpleNamespace(
        is_running=False,
        pid=0,
        user=pwd.getpwuid(os.getuid()).pw_name,
        directory=tmp_path,
        config_file="config.json",
        environment={},
    )
    monkeypatch.setattr(systemd, "read_unit", lambda _: unit)
    site = Site(tmp_path)

    def interview(options, *_):
        answers = Answers(backup_directory=None if options.no_backup else site.node.backups)
        return SimpleNamespace(restore_answers=lambda *_: answers)

    monkeypatch.setattr(plan, "Interview", interview)
    monkeypatch.setattr(plan, "write_drop_in", lambda _, content: setattr(site, "drop_in", content.decode()))
    monkeypatch.setattr(
        "callfs.cli.setup.restore.configuration.write_file", lambda to, new, *_: to.write_bytes(new)
    )
    monkeypatch.setattr(target, "DROP_IN", tmp_path / "setup.conf")
    monkeypatch.setattr(checks, "may_access", lambda *_: True)
    monkeypatch.setattr(checks, "check_port", lambda *_: None)
    return site


def test_the_newest_readable_nightly_backup_gives_the_options(site):
    site.backup(timer_keeps=30)
    site.backup(timer_keeps=40, is_offsite=True)
    next(site.backup(timer_keeps=50).glob("settings-*")).write_bytes(b"damaged")
    site.backup()
    site.write_settings()
    assert "--keep 40" in site.drop_in
    assert Repository.read(site.offsite_file).variables == site.variables


@pytest.mark.parametrize(
    ("timer_keeps", "older", "expected"), [(7, True, True), (7, False, False), (0, True, True)]
)
def test_include_s3_follows_the_timer_or_else_any_backup(site, timer_keeps, older, expected):
    site.backend = {"s3_bucket_name": "bucket", "s3_access_key": "name", "s3_secret_key": "secret"}
    site.configure()
    site.backup(timer_keeps, includes_s3=older)
    site.backup(includes_s3=not older)
    site.write_settings()
    assert ("--include-s3" in site.drop_in) == expected


@pytest.mark.parametrize("no_backup", [False, True])
def test_unknown_rules_keep_all_snapshots(site, no_backup):
    site.backup(is_offsite=True)
    site.write_settings(no_backup=no_backup)
    assert Repository.read(site.offsite_file).keeps_all


@pytest.mark.parametrize("is_remote", [False, True])
def test_an_older_backup_does_not_undo_keeping_all_snapshots(site, monkeypatch, is_remote):
    credentials = site.directory / "credentials"
    credentials.write_bytes(Repository(site.variables).as_file())
    older = site.backup(timer_keeps=7, is_offsite=True)
    site.variables[KEEP_ALL] = "yes"
    newer = site.backup(timer_keeps=7, is_offsite=True)
    options = {"restore": str(older)}
    if is_remote:
        snapshots = [SimpleNamespace(about=read_manifest(each)) for each in (older, newer)]
        monkeypatch.setattr(offsite, "is_repository", lambda _: True)
        monkeypatch.setattr(offsite, "find_snapshot", lambda *_: snapshots[0])
        monkeypatch.setattr(offsite, "snapshots_like", lambda *_: snapshots)
        monkeypatch.setattr(
            offsite, "download_description", lambda *args: shutil.copytree(older, args[-1], dirs_exist_ok=True)
        )
        options = {"restore": site.variables[ADDRESS], "offsite_credentials": credentials, "snapshot": "1234"}
    assert site.plan(**options).answers.repository.keeps_all


@pytest.mark.parametrize(
    "shared",
    [
        {"metadata_store": {"type": "postgres", "dsn": "host=127.0.0.1 port=1"}},
        {"metadata_store": {"type": "redis", "redis_addr": "127.0.0.1:1"}},
        {"dlm": {"type": "redis", "redis_addr": "127.0.0.1:1"}},
        {"instance_discovery": {"peer_endpoints": {"node-2": "http://127.0.0.1:1"}}},
    ],
    ids=["postgres", "redis", "locks", "peers"],
)
def test_a_trial_shares_no_database(site, shared):
    site.backup()
    site.config_file.write_text(json.dumps(json.loads(site.config_file.read_text()) | shared))
    site.installation = inspect(None)
    with pytest.raises(CommandFailed, match="needs a single node with SQLite"):
        site.plan(trial=True)


def test_a_trial_refuses_the_servers_own_data(site):
    site.backup()
    with pytest.raises(CommandFailed, match="A trial needs an empty data directory"):
        site.plan(trial=True)


@pytest.mark.parametrize("is_trial", [False, True])
def test_a_trial_does_not_mark_a_damaged_backup(site, is_trial):
    generation = site.backup()
    shutil.rmtree(site.node.root)
    site.node.root.mkdir()
    shutil.rmtree(generation / "blobs")
    before = set(generation.iterdir())
    with pytest.raises(CommandFailed, match="damaged in the backup"):
        site.plan(trial=is_trial)
    assert (set(generation.iterdir()) == before) == is_trial


def test_the_saved_settings_never_make_a_trial(site):
    site.installation.service.environment["CALLFS_SERVER__TRIAL"] = "true"
    assert (loaded := site.installation.load()).config.server.trial
    assert "server.trial" not in collect_settings(loaded, None).values


def test_a_lone_backup_by_hand_warns_of_the_offsite_backups(site):
    site.backup()
    assert "any off-site backups do not resume" in " ".join(site.plan().warnings())


@pytest.mark.parametrize("is_remote", [False, True])
@pytest.mark.parametrize("place", ["backup", "machine", None])
def test_a_restore_still_keeps_all_snapshots(site, monkeypatch, is_remote, place):
    credentials, keeping, options = site.directory / "credentials", site.variables | {KEEP_ALL: "yes"}, {}
    credentials.write_text(f"{PASSWORD}=password")
    if place == "backup":
        site.variables = keeping
    generation = site.backup(timer_keeps=7, is_offsite=True)
    if place == "machine":
        site.offsite_file.write_bytes(Repository(keeping).as_file())
    if is_remote:
        options = {"restore": f"local:{keeping[ADDRESS]}", "offsite_credentials": str(credentials)}
        monkeypatch.setattr(offsite, "find_snapshot", lambda *_: "snapshot")
        monkeypatch.setattr(offsite, "snapshots_like", lambda *_: [])
        monkeypatch.setattr(
            offsite, "download_description", lambda *args: shutil.copytree(generation, args[-1], dirs_exist_ok=True)
        )
    assert site.plan(**options).answers.repository.keeps_all == bool(place)


@pytest.mark.parametrize(
    ("address", "line", "expected"),
    [
        ("rest:https://ann:old@host/a", "", True),
        ("rest:https://ann:new@host/a/", "", True),
        ("rest:https://ann:old@host/a", f"{KEEP_ALL}=no", False),
        ("rest:https://ann:old@host/b", "", False),
    ],
)
def test_new_credentials_still_keep_all_snapshots(tmp_path, address, line, expected):
    present = Repository({ADDRESS: "rest:https://ann:old@host/a", PASSWORD: "old", KEEP_ALL: "yes"})
    (tmp_path / "new").write_text(f"{PASSWORD}=new\n{line}")
    assert offsite.ask_repository(address, f"{tmp_path}/new", present).keeps_all == expected


@pytest.mark.parametrize(
    ("content", "is_lost"), [(None, True), (b"", True), (b"damaged" * 100, False)], ids=range(3)
)
def test_only_a_lost_database_is_replaced(site, content, is_lost):
    site.backup()
    if content is not None:
        site.database.write_bytes(content)
    assert ("--adopt-unclaimed" in " ".join(site.plan().warnings())) == is_lost


def test_a_database_that_may_have_survived_elsewhere_is_refused(site):
    site.backup()
    site.database.write_bytes(b"damaged" * 100)
    site.configure(sqlite_path=f"{site.directory}/new")
    with pytest.raises(CommandFailed, match=f"may still be in {site.database}"):
        site.plan()
    site.configure(type="postgres", dsn="postgresql://host/callfs")
    site.backup()
    site.configure(sqlite_path=f"{site.directory}/new")
    with pytest.raises(CommandFailed, match="may still be in postgres"):
        site.plan()


def test_the_database_of_another_store_is_refused(site):
    other = Node(site.directory, "other", site.directory / "others")
    other.store = "c" * 32
    other.write("/file", b"other")
    assert site.installation.run("metadata", "import", f"{other.backup()[1]}/metadata.jsonl") == 0
    site.backup()
    with pytest.raises(CommandFailed, match="files or users of another store"):
        site.plan()


@pytest.fixture(
    params=[pytest.param("postgres", marks=pytest.mark.postgres), pytest.param("redis", marks=pytest.mark.full)]
)
def server_store(request):
    if request.param == "postgres":
        yield {"type": "postgres", "dsn": shared_server().new_schema()}
        return
    request.getfixturevalue("needs_redis")
    server = RedisServer().start()
    yield {"type": "redis", "redis_addr": server.address}
    server.stop()


def test_an_empty_database_server_is_refused_until_the_advice_is_followed(site, server_store):
    site.configure(**server_store)
    site.backup()
    with pytest.raises(CommandFailed, match="callfs restore --no-secrets DIR"):
        site.plan()
    assert site.installation.run("restore", "--no-secrets", str(site.node.backups)) == 0
    assert any(step.text.startswith("Keep and check") for step in site.plan().steps)


def damage(generation):
    next((generation / "blobs").rglob(blob_id("/file"))).write_bytes(b"CONTENT")


def test_a_damaged_backup_is_refused(site):
    damage(site.backup())
    with pytest.raises(CommandFailed, match="damaged in the backup"):
        site.plan()


@pytest.mark.parametrize("is_downloaded", [False, True])
def test_a_damaged_snapshot_is_refused(site, monkeypatch, is_downloaded):
    generation, credentials = site.backup(), site.directory / "credentials"
    credentials.write_text(f"{PASSWORD}=password")
    damage(generation)
    remote = shutil.copytree(generation, site.directory / "remote")
    if not is_downloaded:
        shutil.rmtree(generation)
    monkeypatch.setattr(offsite, "find_snapshot", lambda *_: "snapshot")
    monkeypatch.setattr(offsite, "snapshots_like", lambda *_: [])
    monkeypatch.setattr(
        offsite, "download_description", lambda *args: shutil.copytree(remote, args[-1], dirs_exist_ok=True)
    )
    monkeypatch.setattr(offsite, "download", lambda *_: shutil.copytree(remote, generation))
    with pytest.raises(CommandFailed, match="damaged in the backup"):
        site.run_steps("Download", restore=f"local:{site.variables[ADDRESS]}", offsite_credentials=str(credentials))


def test_damaged_settings_fail_the_verification(site):
    generation = site.backup()
    manifest = json.loads((generation / MANIFEST).read_text())
    (generation / MANIFEST).write_text(json.dumps(manifest | {"settings_sha256": settings_digest(generation)}))
    assert verify_backups(generation, NOW)
    next(generation.glob("settings-*")).write_bytes(b"damaged")
    assert not verify_backups(generation, NOW)


def test_the_acme_account_and_the_replaced_configuration_are_durable(site):
    settings = json.loads(site.config_file.read_text())
    settings["server"] = {"listen_addr": "127.0.0.1:8443", "acme_domains": ["files.example.com"]}
    site.config_file.write_text(json.dumps(settings))
    (site.node.root / ".acme").mkdir()
    (site.node.root / ".acme" / "account.key").write_bytes(b"key")
    site.backup()
    site.configure()
    with DiskCalls(site.directory) as calls:
        site.write_settings()
    assert ("fsync", "node-1") in calls.seen
    assert ("fsync", "node-1/.acme/account.key.new") in calls.seen
    assert ("fsync", "config.json.old-1.new") in calls.seen


def test_an_unused_store_is_set_aside_durably(site):
    site.backup()
    site.database.touch()
    with DiskCalls(site.directory) as calls:
        site.run_steps("Set aside")
    (moved,) = site.directory.glob(".unused-store-*/db")
    assert calls.seen[-3:] == [("rename", f"{moved.parent.name}/db"), ("fsync", moved.parent.name), ("fsync", ".")]


def test_the_attempt_is_recorded_durably(site):
    store = target.Target(site.installation, read_manifest(site.backup()), "source", True, False)
    with DiskCalls(site.directory) as calls:
        store.begin()
    name = site.installation.restore_record.name
    assert calls.seen == [("fsync", f"{name}.new"), ("rename", name), ("fsync", ".")]


def test_the_choice_to_exclude_s3_is_restored(site):
    site.backend = {"s3_bucket_name": "bucket", "s3_access_key": "name", "s3_secret_key": "secret"}
    site.configure()
    site.backup(timer_keeps=7, excludes_s3=True)
    site.write_settings()
    assert "--exclude-s3" in site.drop_in
