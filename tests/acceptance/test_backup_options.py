"""``callfs backup`` as a scheduled job: its retention options, its JSON, and its failures in the status."""

import json
import time

import pytest

from callfs.offline.generation import MANIFEST, METADATA, generations
from tests.acceptance.test_backup import command
from tests.support.advice import follows_advice
from tests.support.daemon import callfs


def test_retention_options(start_daemon, tmp_path, monkeypatch):
    daemon, backups = start_daemon(), tmp_path / "backups"
    daemon.client().stored("/f", b"x" * 100_000)
    if time.localtime().tm_hour == 23:
        monkeypatch.setenv("TZ", f"NOON{time.gmtime().tm_hour - 12:+}")  # a new month would count as a third

    def back_up(*options):
        done = command(daemon, "backup", "--json", str(backups), *options)
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)

    first = back_up("--keep-monthly", "3")
    assert (first["files"], first["bytes"], first["lost"], first["removed_backups"]) == (1, 100_000, [], 0)
    manifest = backups / first["path"] / "backup.json"
    about = json.loads(manifest.read_text())
    manifest.write_text(json.dumps({**about, "at": about["at"] - 40 * 86_400 * 10**6}))
    assert [back_up()["removed_backups"] for _ in range(7)] == [0] * 7, "a backup by hand dropped the rules"
    assert back_up("--keep", "2", "--keep-monthly", "2")["removed_backups"] >= 5
    assert manifest.exists()
    assert [back_up("--keep-daily", "7")["removed_backups"] for _ in range(3)] == [0] * 3, "today's backups stay"
    assert [back_up("--keep", "20")["removed_backups"] for _ in range(4)] == [0] * 4
    assert back_up()["removed_backups"] == 0, "a backup by hand dropped the count"
    last = back_up("--keep", "1", "--keep-daily", "1")
    verified = command(daemon, "backup", "--verify", "--json", str(backups))
    assert json.loads(verified.stdout)["backups"] == [{"path": last["path"], "intact": True}]
    (backups / last["path"] / "metadata.jsonl").write_text("{")
    verified = command(daemon, "backup", "--verify", "--json", str(backups))
    assert (verified.returncode, json.loads(verified.stdout)["backups"][0]["intact"]) == (1, False)
    refused = command(daemon, "backup", "--verify", "--keep-weekly", "1", str(backups))
    assert (refused.returncode, "--keep-weekly cannot be combined" in refused.stderr) == (2, True)


def test_a_failure_shows_in_the_status_until_a_backup_succeeds(start_daemon, tmp_path):
    daemon, disk = start_daemon(), tmp_path / "disk"
    disk.mkdir()
    assert command(daemon, "backup", str(disk / "backups")).returncode == 0
    assert command(daemon, "backup", str(tmp_path / "mistyped" / "backups")).returncode == 1
    assert "a later one failed" not in command(daemon, "status").stdout
    disk.rename(tmp_path / "unplugged")
    assert command(daemon, "backup", str(disk / "backups")).returncode == 1
    status = command(daemon, "status")
    assert (status.returncode, f"a later one failed: {disk} does not exist" in status.stdout) == (1, True)
    disk.mkdir()
    assert command(daemon, "backup", str(disk / "backups")).returncode == 0
    assert "a later one failed" not in command(daemon, "status").stdout


@follows_advice("callfs.jobs.health.backups", "If you no longer schedule backups", "check the job that makes")
def test_the_failure_of_a_first_scheduled_backup_needs_action(start_daemon, tmp_path):
    daemon, backups = start_daemon({"integrity": {"max_backup_age": 0}}), tmp_path / "disk" / "backups"
    for status in (1, 0):
        done = callfs(
            "backup", "-c", str(daemon.config_path), str(backups), environment={"BACKUP_DIRECTORY": str(backups)}
        )
        assert done.returncode == status
        assert (f"failed: {backups.parent} does not exist" in command(daemon, "status").stdout) == bool(status)
        backups.parent.mkdir(exist_ok=True)


def test_a_restore_finds_the_newest_backup_that_has_a_path(start_daemon, tmp_path):
    daemon, backups = start_daemon(), tmp_path / "backups"
    for content in (b"first", b"second"):
        daemon.client().put("/f", content)
        assert command(daemon, "backup", str(backups)).returncode == 0
    daemon.client().delete("/f")
    assert command(daemon, "backup", str(backups)).returncode == 0
    done = command(daemon, "restore", str(backups), "--path", "/f")
    assert (done.returncode, f"has it is {generations(backups)[1]}; add --search" in done.stderr) == (3, True)
    assert command(daemon, "restore", str(backups), "--path", "/never", "--search").returncode == 3
    assert command(daemon, "restore", str(backups), "--path", "/f", "--search").returncode == 0
    assert daemon.client().content("/f") == b"second"


@pytest.mark.parametrize("damaged", [MANIFEST, METADATA])
def test_a_search_takes_no_older_version_for_one_in_a_damaged_backup(start_daemon, tmp_path, damaged):
    daemon, backups = start_daemon(), tmp_path / "backups"
    for content in (b"first", b"second"):
        daemon.client().put("/f", content)
        assert command(daemon, "backup", str(backups)).returncode == 0
    daemon.client().delete("/f")
    assert command(daemon, "backup", str(backups)).returncode == 0
    first, second, _ = generations(backups)
    (second / damaged).write_bytes(b"damaged")
    done = command(daemon, "restore", str(backups), "--path", "/f", "--search")
    assert (done.returncode, str(second) in done.stderr, f"specify {first}" in done.stderr) == (1, True, True)
    assert daemon.client().head("/f").status == 404
    assert command(daemon, "restore", str(first), "--path", "/f", "--search").returncode == 0
    assert daemon.client().content("/f") == b"first"
