"""The node commands with deleted files and old versions: sizes, checks, backups, exports and recovery."""

import json
import os
import shutil
from datetime import UTC, datetime

import pytest

from callfs.client import Client
from tests.acceptance.test_backup import command
from tests.acceptance.test_cluster_recovery import CODED, PLAIN, running, shard_labels, succeeds
from tests.acceptance.test_quotas import run
from tests.support.daemon import callfs

FILES = {"/d/inline": b"i", "/d/old": b"o" * 102_400, "/d/tree/sub/f": b"t" * 204_800, "/firm/f": b"f" * 307_200}
ITEMS = ("/d/inline", "/d/old", "/d/tree", "/firm/f")
CURRENT = b"n" * 102_400


def client_of(node):
    return Client(node.origin, node.keys["carol"])


@pytest.fixture
def node(start_daemon):
    """A node on which all of :data:`FILES` are in the history."""
    node = start_daemon({"backend": {"inline_max_size": 1024}})
    with client_of(node) as client:
        for path, content in FILES.items():
            client.write(path, content)
        client.set_policy("/d", history={"keep": 3600, "overwrites": True})
        client.set_policy("/firm", history={"keep": 3600, "firm": True})
        client.write("/d/old", CURRENT)
        for path in set(ITEMS) - {"/d/old"}:
            client.remove(path, recursive=True)
    return node


def erase_metadata(node):
    for path in node.folder.glob("**/*.sqlite3*"):
        path.unlink()


def restore_and_compare(node):
    with client_of(node.start()) as client:
        assert client.usage().history.bytes == sum(map(len, FILES.values()))
        for path in ITEMS:
            client.restore(path, overwrite=True)
        assert {path: client.read(path) for path in FILES} == FILES


def test_sizes(node):
    assert run(node, "callfs du / /d").splitlines() == [
        " 100.0 KiB         1 file  /  (history: 600.0 KiB in 4 files, 300.0 KiB firm)",
        " 100.0 KiB         1 file  /d  (history: 300.0 KiB in 3 files)",
    ]
    assert "history" not in run(node, "callfs du --no-history /d")
    history = json.loads(run(node, "callfs du --users --json"))["history"]
    assert history == {"files": 4, "bytes": 614_401, "firm_files": 1, "firm_bytes": 307_200, "complete": True}
    report = command(node, "doctor").stdout
    assert "ok      history: 600.0 KiB in 4 files, 300.0 KiB firm\n" in report
    assert "ok      history: deleted files are not kept, except" in report


def test_backup_and_export(node, tmp_path):
    backups, export = str(tmp_path / "backups"), str(tmp_path / "export")
    succeeds(node, "backup", backups)
    node.terminate()
    erase_metadata(node)
    shutil.rmtree(node.root)
    assert "Clean" in succeeds(node, "restore", backups).stdout
    succeeds(node, "metadata", "export", export)
    erase_metadata(node)
    succeeds(node, "metadata", "import", export)
    restore_and_compare(node)


def test_lost_content_is_named_by_its_former_path(node, tmp_path):
    with client_of(node) as client:
        shown = f"/d/tree/sub/f (in the history, version {next(client.history('/d/tree')).version})"
    node.terminate()
    blob = node.blob_of(FILES["/d/tree/sub/f"])
    assert succeeds(node, "where", blob.name).stdout.startswith(shown)
    assert succeeds(node, "metadata", "find", blob.name).stdout == shown + "\n"
    blob.unlink()
    assert shown in command(node, "backup", str(tmp_path / "backups")).stderr
    assert f"removed {shown}" in succeeds(node, "fsck", "--remove-lost").stdout
    assert node.fsck().returncode == 0


def test_a_rebuild_prefers_the_current_version(node):
    node.terminate()
    erase_metadata(node)
    done = node.fsck("--rebuild-metadata")
    assert (done.returncode, "stored inline" in done.stderr) == (1, True)
    with client_of(node.start()) as client:
        assert (client.read("/d/old"), client.read("/d/tree/sub/f")) == (CURRENT, FILES["/d/tree/sub/f"])
        assert [client.read(each.path) for each in client.list("/recovered")] == [FILES["/d/old"]]


@pytest.mark.postgres
@pytest.mark.timeout(140)
def test_a_cluster(tmp_path):
    current = os.urandom(5000)
    with running(tmp_path, "postgres") as site:
        first = site.nodes[0]
        with client_of(first) as client:
            client.set_policy("/", history={"keep": 3600, "overwrites": True})
            client.remove("/coded", recursive=True)
            client.write("/plain/0", current)
        succeeds(first, "backup", "--cluster", site.backups)
        assert callfs("backup", "--verify", site.backups).returncode == 0
        site.lose_metadata()
        for node in site.nodes:
            shutil.rmtree(node.root)
            succeeds(node, "restore", site.backups)
            assert {label.path for label in shard_labels(node)} == set(CODED)
        site.start()
        with client_of(first) as client:
            client.restore("/coded")
            client.restore("/plain/0", overwrite=True)
        site.check(CODED | PLAIN)


def test_a_revoked_device_can_be_undone_after_a_restore_and_an_import(node, tmp_path):
    with client_of(node) as client:
        client.write("/d/photo", b"original")
        key, to = client.create_key(label="laptop"), datetime.now(UTC)
        with Client(node.origin, key.key) as laptop:
            laptop.write("/d/photo", b"junk")
            laptop.move("/d/photo", "/d/photo.locked")
        client.revoke_key(key.id)
    backups, export = str(tmp_path / "backups"), str(tmp_path / "export")
    succeeds(node, "backup", backups)
    node.terminate()
    erase_metadata(node)
    succeeds(node, "restore", backups)
    succeeds(node, "metadata", "export", export)
    erase_metadata(node)
    succeeds(node, "metadata", "import", export)
    with client_of(node.start()) as client:
        assert [each.device.label for each in client.device_activity("/d", to)] == ["laptop"]
        assert client.rollback("/d", to, key_id=key.id).is_complete
        assert client.read("/d/photo") == b"original"
