"""``callfs repair`` on a running server that keeps a history."""

import json
import os
import shutil
import sqlite3
from contextlib import closing

import pytest

from callfs.client import Client
from callfs.offline.generation import generations
from tests.acceptance.test_backup import command
from tests.acceptance.test_cluster_recovery import succeeds
from tests.support.advice import follows_advice
from tests.support.encryption import enable, encryption, files_with
from tests.support.raftcluster import RaftCluster
from tests.support.waiting import eventually

SETTINGS = {"backend": {"inline_max_size": 100, "garbage_delay": 0}}


def rot(*blobs):
    """Damage blobs, but not their hard links in a backup."""
    for blob in blobs:
        content = blob.read_bytes()
        blob.unlink()
        blob.write_bytes(bytes([content[0] ^ 1]) + content[1:])


def rot_inline(node):
    with closing(sqlite3.connect(node.database, isolation_level=None)) as database:
        database.execute("UPDATE contents SET data = zeroblob(length(data))")


def advice(admin, *prefixes):
    """Return the next steps of the findings whose code starts with one of the prefixes."""
    return [each["next_step"] for each in admin.status()["findings"] if each["code"].startswith(prefixes)]


def repair(node, *options, status=0):
    done = command(node, "repair", "--json", *options)
    assert done.returncode == status, done.stderr
    return json.loads(done.stdout)


@pytest.fixture
def node(start_daemon):
    return start_daemon(SETTINGS)


@pytest.fixture
def admin(node):
    with Client(node.origin, node.internal_secret) as client:
        client.set_policy("/", history={"keep": 30 * 86_400, "overwrites": True})
        yield client


@follows_advice("callfs.jobs.health.redundancy", "run callfs repair")
@pytest.mark.parametrize("is_encrypted", [False, True])
def test_every_kind_of_file_gets_its_content_back_and_keeps_everything_else(node, admin, tmp_path, is_encrypted):
    if is_encrypted:
        enable(tmp_path / "saved.keys", node)
    sizes = {"/d/large": 1_200_000, "/inline": 50, "/edited": 500, "/gone/file": 600}
    contents = {path: os.urandom(size) for path, size in sizes.items()}
    for path, content in contents.items():
        node.client().stored(path, content)
    for _ in range(2):
        succeeds(node, "backup", str(tmp_path / "backups"))
    rot(*generations(tmp_path / "backups")[-1].glob("blobs/*/*"))
    admin.move("/d", "/renamed")
    admin.remove("/gone", recursive=True)
    if is_encrypted:
        enable(tmp_path / "saved.keys", node)
        encryption(node, "rewrite")
        eventually(lambda: len(node.blobs()) == 3)
    rot(*node.blobs())
    rot_inline(node)
    admin.write("/edited", b"newer")
    before = list(admin.list(recursive=True)), list(admin.history("/", recursive=True))

    assert node.client().get("/inline").status >= 500
    assert "run callfs repair" in eventually(lambda: advice(admin, "files_lost"))[0]
    assert {"path": "/inline"} in repair(node)["repaired"]
    assert not advice(admin, "files_lost")
    repair(node, "--deep")

    assert (list(admin.list(recursive=True)), list(admin.history("/", recursive=True))) == before
    admin.move("/renamed", "/d")
    for item in before[1]:
        admin.restore(item.entry.path, item.version, overwrite=True)
    assert {path: admin.read(path) for path in contents} == contents
    assert bool(files_with(contents["/edited"], node.root)) != is_encrypted


@follows_advice("callfs.jobs.health.backups", "then run the backup again")
def test_a_file_that_no_backup_has_is_named_and_removed_only_on_request(node, admin, tmp_path):
    backups = tmp_path / "backups"
    admin.write("/saved", b"s" * 500)
    succeeds(node, "backup", str(backups))
    admin.write("/new", b"n" * 500)
    damaged = node.blob_of(b"n" * 500)
    rot(*node.blobs())
    assert command(node, "backup", str(backups)).returncode == 1
    assert "callfs repair --deep" in advice(admin, "backup_failed")[0]

    backups.rename(tmp_path / "unplugged")
    assert repair(node, "--deep", "--remove-lost", status=1)["removed"] == []
    (tmp_path / "unplugged").rename(backups)
    result = repair(node, status=1)
    assert (result["repaired"], [each["path"] for each in result["failed"]]) == ([{"path": "/saved"}], ["/new"])
    assert "--remove-lost" in str(result["errors"])
    (node.root / ".offsite-backup-00000000").touch()
    assert repair(node, "--remove-lost", status=1)["removed"] == []
    (node.root / ".offsite-backup-00000000").unlink()
    (unreadable := generations(backups)[-1] / damaged.relative_to(node.root)).mkdir()
    assert repair(node, "--remove-lost", status=1)["removed"] == []
    unreadable.rmdir()
    other = shutil.copytree(generations(backups)[0], tmp_path / "other")
    manifest = json.loads((other / "backup.json").read_text())
    for field in ("instance_id", "store_id"):
        (other / "backup.json").write_text(json.dumps(manifest | {field: "other"}))
        assert repair(node, "--remove-lost", str(other), status=1)["removed"] == []
    result = repair(node, "--remove-lost")
    assert result["removed"] == [{"path": "/new"}]
    assert result["messages"][:2] == ["removed /new", "Permanently removed 1 lost file, as listed above."]
    succeeds(node, "backup", str(backups))
    assert advice(admin, "files_lost") == advice(admin, "backup_failed", "backup_job_failed") == []
    for route in ("verify", "lost", "content", "recover"):
        assert node.client().request("POST", f"/v1/internal/repair/{route}", body=b"{}").status in (401, 403)


def test_an_upload_heals_the_version_of_an_inline_file(node, admin):
    admin.write("/f", b"small")
    rot_inline(node)
    repair(node, "--deep", status=1)
    admin.write("/f", b"small")
    repair(node)  # the scrubber would do the same within seconds
    assert [admin.read("/f", version=each.version) for each in admin.history("/f")] == [b"small"]


@pytest.mark.slow
@follows_advice("callfs.jobs.health.redundancy", "follow the automatic repair, and check the kernel log")
def test_a_cluster_gets_all_its_copies_back(tmp_path):
    with closing(RaftCluster(tmp_path)) as cluster:
        first, content = cluster.nodes[0], os.urandom(1_200_000)
        first.write_config({"server": {"workers": 2}})
        cluster.start()
        succeeds(first, "policy", "set", "/", "--survive", "1")
        first.client().stored("/f", content)
        eventually(lambda: sum(len(each.blobs()) for each in cluster.nodes) == 2)
        succeeds(first, "backup", "--cluster", str(tmp_path / "backups"))
        rot(*(blob for each in cluster.nodes for blob in each.blobs()))
        assert repair(first, "--deep")["repaired"] == [{"path": "/f"}]
        assert cluster.nodes[-1].client().content("/f") == content
        with Client(first.origin, first.internal_secret) as admin:
            eventually(lambda: not advice(admin, "files_"), within_seconds=60)


def test_the_output_says_how_to_end_the_corruption_alarm(node, admin, tmp_path):
    admin.write("/file", b"f" * 500)
    succeeds(node, "backup", str(tmp_path / "backups"))
    rot(*node.blobs())
    assert node.client().get("/file").status >= 500
    eventually(lambda: advice(admin, "corruption"))
    assert "callfs status --acknowledge corruption" in command(node, "repair", "--deep").stdout
    admin.acknowledge_alarm("corruption")
    result = command(node, "repair")
    assert (result.returncode, "--acknowledge" in result.stdout) == (0, False)
