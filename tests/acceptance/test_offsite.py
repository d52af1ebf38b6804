"""``callfs backup --offsite``, with the real restic."""

import json
import os
import random
import shutil
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from callfs.encryption.keys import Keyring
from callfs.offline.offsite import transfer
from callfs.offline.offsite.download import fetch
from callfs.offline.offsite.repository import Repository
from callfs.offline.offsite.restic import Restic
from callfs.offline.offsite.snapshots import select_snapshot
from callfs.offline.reporting import CommandFailed
from tests.support.advice import follows_advice
from tests.support.daemon import Daemon, callfs
from tests.support.restic import create_repository
from tests.support.s3_api import new_bucket, s3_client, s3_endpoint, s3_settings
from tests.support.waiting import eventually

pytestmark = [pytest.mark.tools, pytest.mark.slow]

PASSWORD = "it's a $ecret"
FILES, SIZE = 10, 300_000


class Site:
    def __init__(self, folder):
        self.node, self.file, self.backups = Daemon(folder).start(), folder / "offsite.env", folder / "backups"
        self.close = self.node.close
        with closing(self.node.client()) as client:
            for number in range(FILES):
                assert (
                    client.request("PUT", f"/v1/files/{number}", random.Random(number).randbytes(SIZE)).status
                    == 201
                )

    def use(self, address, **variables):
        repository = Repository({"RESTIC_REPOSITORY": str(address), "RESTIC_PASSWORD": PASSWORD, **variables})
        self.file.write_bytes(repository.as_file())
        return Restic(repository, seconds=120)

    def back_up(self, *options):
        arguments = ["-c", self.node.config_path, "--offsite", self.file, "--json", *options, self.backups]
        done = callfs("backup", *map(str, arguments), timeout_seconds=120)
        assert PASSWORD not in done.stdout + done.stderr
        return json.loads(done.stdout)

    def finding(self, kind="offsite_backup"):
        with closing(self.node.client("carol")) as client:
            findings = client.request("GET", "/v1/status").json()["findings"]
        return next((each for each in findings if each["subject_kind"] == kind), None)


@pytest.fixture
def site(tmp_path):
    with closing(Site(tmp_path)) as site:
        yield site


def flip(path):
    status, data = path.stat(), bytearray(path.read_bytes())
    data[len(data) // 2] ^= 1
    path.chmod(0o600)
    path.write_bytes(data)
    os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns))


def test_nights_with_a_second_server(site, tmp_path):
    (tmp_path / "far").mkdir()
    with closing(Daemon(tmp_path / "far", s3_settings(), secure=True).start()) as far:
        address = f"s3:{s3_endpoint(far)}/{(bucket := new_bucket(s3_client(far)))}"
        access = {"AWS_ACCESS_KEY_ID": "alice", "RESTIC_CACERT": str(far.cert_path)}
        with pytest.raises(CommandFailed):
            site.use(address, AWS_SECRET_ACCESS_KEY="wrong", **access).exists()
        restic = site.use(address, AWS_SECRET_ACCESS_KEY=far.keys["alice"], **access)
        assert not restic.exists()
        empty = create_repository(tmp_path / "empty", PASSWORD)
        for each in filter(Path.is_file, empty.rglob("*")):
            s3_client(far).put_object(Bucket=bucket, Key=str(each.relative_to(empty)), Body=each.read_bytes())
        restic.run("backup", "--tag=callfs,store=other,node=node-1,sequence=1,at=1", str(site.node.config_path))

        first = site.back_up("--keep=1", "--verify-every=2")
        assert (first["ok"], first["removed_snapshots"]) == (True, 0), first
        assert first["sent_bytes"] > FILES * SIZE
        second = site.back_up("--keep=1", "--verify-every=2")
        assert (second["ok"], second["removed_snapshots"]) == (True, 1), second
        assert second["sent_bytes"] < FILES * SIZE * 0.05
        assert second["sent_files"] == sum(each.is_file() for each in Path(second["path"]).iterdir())  # no blob
        assert (site.finding()["alarm"], address in site.finding()["text"]) == (None, True)

        other, own = snapshots = transfer.list_snapshots(restic)
        assert other.about.store_id == "other"
        assert select_snapshot(snapshots, second["snapshot"]) == own
        fetched = fetch(restic, own, tmp_path / "far", Keyring())
    assert callfs("backup", "--verify", str(fetched)).returncode == 0


@follows_advice("callfs.jobs.health.offsite", "correct the cause", "start a new repository", "have stopped these")
def test_a_failure_is_reported_until_its_cause_is_corrected(site, tmp_path):
    repository = tmp_path / "repository"
    restic = site.use(repository)
    for cause in ("no such file", "cannot read"):
        result = site.back_up()
        assert (result["exit_status"], Path(result["path"]).is_dir(), repository.exists()) == (1, True, False)
        assert (site.finding()["alarm"], cause in site.finding()["text"]) == ("offsite_backup", True)
        assert site.finding("backup")["code"] not in ("backup_failed", "backup_job_failed")
        site.file.unlink(missing_ok=True)
    site.use(create_repository(repository, PASSWORD))

    environment = {**restic.repository.variables, "PATH": os.environ["PATH"]}
    with subprocess.Popen(
        ["restic", "--no-cache", "backup", "--stdin"], stdin=subprocess.PIPE, env=environment
    ) as cut:
        eventually(lambda: list(repository.glob("locks/" + "?" * 64)), within_seconds=60, what="a lock")
        with pytest.raises(CommandFailed, match="locked"):
            Restic(restic.repository, seconds=29).run("check")
        cut.kill()
    result = site.back_up("--verify-every=1000")
    assert (result["ok"], result["unread_blobs"], site.finding()["alarm"]) == (True, 0, None), result

    flip(max(repository.glob("data/*/*"), key=os.path.getsize))
    assert site.back_up("--keep=1", "--verify-every=1")["exit_status"] == 1
    assert "new repository" in site.finding()["next_step"]
    assert len(os.listdir(repository / "snapshots")) == 2
    site.use(create_repository(tmp_path / "new", PASSWORD))
    assert (site.back_up()["ok"], site.finding()["alarm"]) == (True, None)

    (record,) = site.node.root.glob(".offsite-backup-*")
    record.write_text("")
    os.unlink(site.finding()["next_step"].rpartition("delete ")[2])
    assert site.finding() is None


@pytest.mark.full
@follows_advice("callfs.jobs.health.offsite", "run the backup again", "check the clock", "see journalctl")
def test_the_next_backup_ends_the_other_findings(site, tmp_path):
    site.use(tmp_path / "repository").run("init")
    site.back_up()
    (record,) = site.node.root.glob(".offsite-backup-*")
    for at in (1, 2**52, "damaged"):
        record.write_text(json.dumps(json.loads(record.read_text()) | {"at": at}))
        assert site.finding()["alarm"]
        assert (site.back_up()["ok"], site.finding()["alarm"]) == (True, None)


@pytest.mark.full
def test_an_incomplete_backup_and_an_append_only_repository_remove_nothing(site, tmp_path):
    site.use(tmp_path / "repository", KEEP_ALL_SNAPSHOTS="yes").run("init")
    assert site.back_up("--keep=1")["ok"]
    assert site.back_up("--keep=1")["ok"]
    restic = site.use(tmp_path / "repository")
    flip(next(site.node.root.glob("blobs/*/*")))
    assert site.back_up("--keep=1")["exit_status"] == 1
    assert len(transfer.list_snapshots(restic)) == 3


@pytest.mark.full
def test_the_rules_outlive_the_backup_disk_until_a_prune(site, tmp_path):
    (restic := site.use(tmp_path / "repository")).run("init")
    assert site.back_up("--keep-monthly=24")["ok"]
    shutil.rmtree(site.backups)
    assert site.back_up()["ok"]
    first, second = transfer.list_snapshots(restic)
    assert first.about.periods.monthly == second.about.periods.monthly == 24
    assert site.back_up("--prune", "--keep=1")["removed_snapshots"] == 1
    assert transfer.list_snapshots(restic) == [second]


@pytest.mark.full
def test_a_cluster_sends_only_new_content(site, tmp_path):
    site.use(tmp_path / "repository").run("init")
    assert site.back_up("--cluster")["ok"]
    assert site.back_up("--cluster")["sent_files"] < 5
