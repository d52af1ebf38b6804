"""``callfs export`` and ``callfs restore --path``, with real nodes and their backups."""

import hashlib
import json
import os
import shutil
import signal
import sqlite3
import stat
import sys
import tarfile
from contextlib import closing
from pathlib import Path

import msgspec
import pytest

from callfs.metadata.export.reader import ExportReader
from callfs.metadata.export_format import ExportWriter, InodeRecord
from callfs.offline.catalog import read_records
from tests.acceptance.test_backup import command
from tests.acceptance.test_cluster_recovery import CODED, PLAIN, running, succeeds
from tests.cli.test_fsck_bucket import Bucket
from tests.support.daemon import Daemon, callfs
from tests.support.damage import flip
from tests.support.exfat import exfat_disk
from tests.support.forking import run
from tests.support.ports import free_port
from tests.support.s3 import end_shared_servers

DATA = Path(__file__).parents[1] / "data"
FILES = {
    "/a/small é.txt": b"inline",
    "/a/empty": b"",
    "/a/b/large": os.urandom(4_500_000),
    "/a/b/medium": os.urandom(100_000),
    "/a b": b"sorts between a and its entries",
    "/private/secret": b"secret",
    "/Case/x": b"upper",
    "/case/y": b"lower",
    "/names/same": b"same",
    "/names/SAME": b"same",
    "/names/what?": b"refused by exFAT",
}
INLINE = {"backend": {"inline_max_size": 1000}}
MTIME = "2001-09-09T01:46:40Z"
KILLED_AT_THIRD_LINK = """
import itertools, os, runpy, signal, sys
links = itertools.count(1)
sys.addaudithook(lambda event, _: event == "os.link" and next(links) == 3 and os.kill(os.getpid(), signal.SIGKILL))
runpy.run_module("callfs", run_name="__main__")
"""


def files_in(directory):
    return {f"/{each.relative_to(directory)}": each.read_bytes() for each in directory.rglob("*") if each.is_file()}


def without(*names):
    return {path: content for path, content in FILES.items() if path not in names}


def mode(path):
    return stat.S_IMODE(path.stat().st_mode)


@pytest.fixture(scope="module")
def stopped(tmp_path_factory):
    """A stopped node with files, a deleted file in its history, and a backup."""
    with closing(Daemon(tmp_path_factory.mktemp("node"), INLINE).start()) as node:
        client = node.client("carol")
        for path, content in FILES.items():
            client.stored(path, content)
        client.made("/a/empty directory")
        client.delete(client.stored("/deleted"))
        for path in ("/a/b/large", "/a/b", "/a"):
            assert client.patch(path, mtime=MTIME).status == 200
        assert client.patch("/private", mode="0700").status == 200
        assert client.patch("/a/b/medium", mode="0600").status == 200
        succeeds(node, "backup", str(node.folder / "backups"))
        node.terminate()
        yield node


@pytest.fixture
def backup(stopped, tmp_path):
    """A copy of the backup."""
    return shutil.copytree(next((stopped.folder / "backups").iterdir()), tmp_path / "backup")


@pytest.fixture(params=["export", "restore"])
def write(request, stopped):
    """Run one of the commands that write the node's files to a directory."""
    if request.param == "export":
        return lambda target, *options: command(stopped, "export", str(target), *options)
    return lambda target, *options: callfs("restore", str(stopped.folder / "backups"), f"--to={target}", *options)


def test_the_tree(write, tmp_path):
    done = write(tmp_path / "out")
    assert done.returncode == 0, done.stderr
    out = tmp_path / "out"
    assert files_in(out) == FILES
    assert (out / "a/empty directory").is_dir()
    assert {(out / each).stat().st_mtime for each in ("a", "a/b", "a/b/large")} == {1_000_000_000}
    assert [mode(out / each) for each in ("", "private", "a/b/medium", "a", "a b")] == [
        0o700,
        0o700,
        0o600,
        0o755,
        0o644,
    ]
    again = write(out)
    assert (again.returncode, f"already had {len(FILES)} files" in again.stdout) == (0, True)


@pytest.mark.root
def test_one_path(write, tmp_path):
    assert write(tmp_path / "directory", "--path", "a/b/").returncode == 0
    assert files_in(tmp_path / "directory").keys() == {"/large", "/medium"}
    (tmp_path / "shared").mkdir(0o755)
    assert write(tmp_path / "shared", "--path", "/private/secret").returncode == 0
    assert mode(tmp_path / "shared/secret") == 0o600
    (tmp_path / "theirs").mkdir(0o700)
    os.chown(tmp_path / "theirs", 1234, 1234)
    assert write(tmp_path / "theirs", "--path", "/private").returncode == 0
    assert mode(tmp_path / "theirs/secret") == 0o600
    for path, status in (("/deleted", 3), ("/a b/below", 3), ("/..", 2), ("", 2)):
        assert write(tmp_path / "nothing", "--path", path).returncode == status
    assert not (tmp_path / "nothing").exists()


def test_nothing_is_overwritten_or_followed(write, tmp_path):
    out, outside = tmp_path / "out", tmp_path / "outside"
    (out / "a").mkdir(parents=True)
    outside.mkdir()
    (out / "a/b").symlink_to(outside)
    (out / "a b").symlink_to(outside / "new")
    (out / "a/small é.txt").write_bytes(b"INLINE")
    done = write(out)
    assert done.returncode == 5
    assert all(f": {path}: not written" in done.stderr for path in ("/a/b", "/a b", "/a/small é.txt"))
    assert files_in(out) == without("/a/b/large", "/a/b/medium", "/a b") | {"/a/small é.txt": b"INLINE"}
    assert os.listdir(outside) == []


def test_overlap_is_refused(stopped, backup, tmp_path):
    (tmp_path / "link").symlink_to(stopped.root)
    for target in (stopped.root / "out", stopped.folder, tmp_path / "link/out"):
        assert "overlaps" in command(stopped, "export", str(target)).stderr
    for target in (backup / "blobs/out", tmp_path, stopped.root / "out"):
        assert "overlaps" in callfs("restore", str(backup), "--to", str(target)).stderr
    assert not (stopped.root / "out").exists()


def test_an_interrupted_export_is_repeated(stopped, tmp_path):
    arguments = ["export", str(tmp_path / "out"), "-c", str(stopped.config_path)]
    assert run([sys.executable, "-c", KILLED_AT_THIRD_LINK, *arguments], fresh=True).returncode == -signal.SIGKILL
    named = {path: content for path, content in files_in(tmp_path / "out").items() if path in FILES}
    assert (len(named), named.items() <= FILES.items()) == (2, True)
    assert callfs(*arguments).returncode == 0
    assert files_in(tmp_path / "out") == FILES


@pytest.mark.root
def test_a_file_system_that_folds_names(stopped, tmp_path):
    with exfat_disk(tmp_path) as disk:
        for _ in range(2):
            done = command(stopped, "export", str(disk / "out"))
            assert done.returncode == 1
            skipped = ("/case/y", "/names/same", "/names/what?")
            assert all(f": {path}: " in done.stderr for path in ("/case", *skipped[1:])), done.stderr
            assert files_in(disk / "out") == without(*skipped)


def test_damaged_content_is_reported_and_found_elsewhere(stopped, backup, tmp_path):
    for blob in backup.glob("blobs/*/*"):
        if blob.stat().st_size == len(FILES["/a/b/large"]):
            flip(blob, 2_400_000)
        elif blob.stat().st_size == len(FILES["/a/b/medium"]):
            blob.unlink()
    arguments = ["restore", str(backup), "--to", str(tmp_path / "out")]
    done = callfs(*arguments)
    assert done.returncode == 1
    assert all(f": /a/b/{name}: cannot read the content" in done.stderr for name in ("large", "medium"))
    assert "of that node with --data-dir" in done.stderr
    assert files_in(tmp_path / "out") == without("/a/b/large", "/a/b/medium")
    assert callfs(*arguments, "--data-dir", str(stopped.root)).returncode == 0
    assert files_in(tmp_path / "out") == FILES


def rewrite(backup, change):
    """Change the inodes of a backup, and give it a valid checksum again."""
    with open(backup / "metadata.jsonl", "rb") as stream:
        reader = ExportReader()
        records = [each for each in read_records(stream, reader) if isinstance(each, InodeRecord)]
    writer = ExportWriter(reader.header)
    records = [msgspec.structs.replace(each, inode=change(each.inode)) for each in records]
    (backup / "metadata.jsonl").write_bytes(writer.begin() + writer.records(records) + writer.end())


@pytest.mark.parametrize("problem", ["checksum", "'..' segment", "one ID"])
def test_invalid_metadata_writes_nothing(backup, tmp_path, problem):
    ids = {}

    def change(inode):
        ids[inode.path] = inode.id
        if inode.path == "/a/empty directory":
            fields = {"id": ids["/a"]} if problem == "one ID" else {"path": "/a/../../escaped"}
            return msgspec.structs.replace(inode, **fields)
        return inode

    if problem == "checksum":
        export = backup / "metadata.jsonl"
        export.write_bytes(export.read_bytes().replace(b"what?", b"what!"))
    else:
        rewrite(backup, change)
    done = callfs("restore", str(backup), "--to", str(tmp_path / "out"))
    assert (done.returncode, problem in done.stderr) == (1, True), done.stderr
    assert os.listdir(tmp_path) == ["backup"]


def test_a_damaged_database(start_daemon, tmp_path):
    node = start_daemon(INLINE)
    for path in ("/up/escaped", "/rotten", "/intact"):
        node.client().stored(path, path.encode())
    node.terminate()
    with closing(sqlite3.connect(node.database)) as database, database:
        database.execute("UPDATE inodes SET name = '..' WHERE name = 'up'")
        database.execute("UPDATE contents SET data = ? WHERE data = ?", (b"/ROTTEN", b"/rotten"))
    done = command(node, "export", str(tmp_path / "out"))
    assert (done.returncode, "/..: the name is reserved" in done.stderr) == (1, True)
    assert files_in(tmp_path / "out") == {"/intact": b"/intact"}
    assert not (tmp_path / "escaped").exists()


@pytest.mark.full_if(small_files=["postgres", "redis"])
def test_a_tree_deeper_than_any_path(start_daemon, small_files, tmp_path):
    node, deep = start_daemon(small_files), "/".join(["d" * 200] * 15)
    client = node.client()
    client.stored(f"/inner/{deep}/file", b"deep")
    client.made(f"/outer/{deep}")
    assert client.patch("/inner", destination=f"/outer/{deep}/inner").status == 200
    succeeds(node, "backup", str(tmp_path / "backups"))
    succeeds(node, "export", str(tmp_path / "0"))
    succeeds(node, "restore", str(tmp_path / "backups"), "--to", str(tmp_path / "1"), "--path", "/outer")
    for name in "01":
        assert [each for _, _, files, _ in os.fwalk(tmp_path / name) for each in files] == ["file"]


def test_every_store(start_daemon, small_files, tmp_path):
    node = start_daemon(small_files)
    files = {f"/many/{number}": b"%d" % number for number in range(130)} | {"/large": FILES["/a/b/medium"]}
    client = node.client()
    for path, content in files.items():
        client.stored(path, content)
    succeeds(node, "backup", str(tmp_path / "backups"))
    node.kill()
    succeeds(node, "export", str(tmp_path / "0"))
    succeeds(node, "restore", str(tmp_path / "backups"), "--to", str(tmp_path / "1"))
    assert files_in(tmp_path / "0") == files_in(tmp_path / "1") == files


@pytest.mark.timeout(140)
def test_a_cluster(tmp_path):
    with running(tmp_path, "raft") as site:
        first, second, third = site.nodes
        assert first.client().content("/plain/2")
        succeeds(first, "backup", "--cluster", site.backups)
        assert callfs("restore", site.backups, "--to", str(tmp_path / "restored")).returncode == 0
        first.kill()
        for blob in first.blobs():
            flip(blob, 0)
        succeeds(first, "export", str(tmp_path / "peers"), "--path", "/coded")
        site.cluster.close()
        done = command(first, "export", str(tmp_path / "disks"))
        assert (done.returncode, files_in(tmp_path / "disks")) == (1, {})
        assert all(f": {path}: cannot read" in done.stderr for path in CODED | PLAIN)
        # Two of three shards are damaged now, but in different stripes.
        for blob in second.blobs():
            if blob.stat().st_size > 50_000:
                flip(blob, 40_000)
        succeeds(first, "export", str(tmp_path / "disks"), f"--data-dir={second.root}", f"--data-dir={third.root}")
    for blob in Path(site.backups).glob("*/blobs/*/*"):
        blob.unlink()
    digest = hashlib.sha256(CODED["/coded/0"]).hexdigest()
    (whole := next(Path(site.backups).glob("*/blobs")) / digest[-2:] / digest).parent.mkdir(exist_ok=True)
    whole.write_bytes(CODED["/coded/0"])
    callfs("restore", site.backups, "--to", str(tmp_path / "whole"), "--path", "/coded/0")
    assert files_in(tmp_path / "whole") == {"/0": CODED["/coded/0"]}
    assert files_in(tmp_path / "restored") == files_in(tmp_path / "disks") == CODED | PLAIN
    assert list(files_in(tmp_path / "peers").values()).count(CODED["/coded/0"]) == 1


@pytest.mark.redis
def test_a_store_that_other_nodes_share(tmp_path):
    with running(tmp_path, "redis") as site:
        site.nodes[0].kill()
        assert "other nodes share the metadata" in succeeds(site.nodes[0], "export", str(tmp_path / "out")).stderr


@pytest.mark.moto
def test_content_in_s3(start_daemon, tmp_path, request):
    request.addfinalizer(end_shared_servers)
    bucket, content = Bucket("export/"), FILES["/a/b/large"]
    node = start_daemon(bucket.settings())
    node.client().stored("/file", content)
    succeeds(node, "backup", "--exclude-s3", str(tmp_path / "backups"))
    node.terminate()
    succeeds(node, "export", str(tmp_path / "0"))
    restore = ["restore", str(tmp_path / "backups"), "--to", str(tmp_path / "1")]
    assert "/file: cannot read the content (S3: not searched" in callfs(*restore).stderr
    succeeds(node, *restore)
    assert files_in(tmp_path / "0") == files_in(tmp_path / "1") == {"/file": content}
    node.write_config(bucket.settings(s3_endpoint=f"http://127.0.0.1:{free_port()}"))
    node.write_config({"server": {"file_op_timeout": "1s"}})
    assert "/file: cannot read the content (S3: " in command(node, "export", str(tmp_path / "2")).stderr


def test_a_backup_of_a_released_version(tmp_path):
    with tarfile.open(DATA / "format-2/backup.tar.xz") as archive:
        archive.extractall(tmp_path / "backups")
    (export,) = tmp_path.glob("backups/*/metadata.jsonl")
    inodes = [each["inode"] for each in map(json.loads, export.read_text().splitlines()) if "inode" in each]
    done = callfs("restore", str(tmp_path / "backups"), "--to", str(tmp_path / "out"))
    assert done.returncode == 0, done.stderr
    sizes = {path: len(content) for path, content in files_in(tmp_path / "out").items()}
    assert sizes == {each["path"]: each["blob"]["size"] for each in inodes if each["blob"]}


def test_restore_into_a_running_node(start_daemon, tmp_path):
    node, backups = start_daemon(INLINE), str(tmp_path / "backups")
    alice = node.client()
    files = {"/home/docs/typed": b"text", "/home/docs/deep/large": FILES["/a/b/large"]}
    alice.stored("/home/other")
    alice.stored("/home/docs/deep/large", files["/home/docs/deep/large"])
    headers = {"Content-Type": "text/x-mine", "Cache-Control": "no-store"}
    assert alice.put("/home/docs/typed", b"text", headers=headers).status == 201
    assert alice.patch("/home/docs/typed", mode="0640", tags={"a": "b"}, metadata={"c": "d"}).status == 200
    for path in ("/home/docs/typed", "/home/docs/deep", "/home"):
        assert alice.patch(path, mtime=MTIME).status == 200
    assert alice.patch("/home", mode="0700").status == 200

    def state():
        items = alice.directory("/home/docs", recursive="true").json()["items"]
        fields = ("path", "size", "owner", "mode", "mtime", "content_type", "tags", "metadata")
        answer = alice.head("/home/docs/typed")
        return [[each.get(name) for name in fields] for each in items], [answer[name] for name in headers]

    before = state()
    succeeds(node, "backup", backups)
    assert alice.delete("/home", "recursive=true").status == 204
    assert "Restored 2 files" in succeeds(node, "restore", backups, "--path", "/home/docs").stdout
    assert state() == before
    assert {path: alice.content(path) for path in files} == files
    assert alice.names("/home") == ["docs"]
    assert node.client("bob").get("/home/docs/deep/large").status in (403, 404)

    alice.put("/home/docs/typed", b"newer")
    done = command(node, "restore", backups, "--path", "/home")
    assert (done.returncode, ":/home/docs/typed: " in done.stderr) == (5, True)
    assert (alice.content("/home/docs/typed"), alice.exists("/home/other")) == (b"newer", True)
    succeeds(node, "restore", backups, "--path", "/home/docs/typed", "--overwrite")
    assert state() == before

    alice.delete("/home/docs/deep/large")
    for blob in Path(backups).glob("*/blobs/*/*"):
        blob.unlink()
        blob.write_bytes(bytes(len(FILES["/a/b/large"])))
    done = command(node, "restore", backups, "--path", "/home/docs/deep/large")
    assert (done.returncode, "damaged" in done.stderr, alice.exists("/home/docs/deep/large")) == (1, True, False)
    assert "To restore an older backup instead" in done.stderr
    node.terminate()
    assert "the node must be running" in command(node, "restore", backups, "--path", "/home").stderr


def test_restore_repairs_lost_and_damaged_files(start_daemon, tmp_path):
    node, backups = start_daemon(INLINE), str(tmp_path / "backups")
    alice, files = node.client(), {"/d/lost": FILES["/a/b/medium"], "/d/damaged": FILES["/a/b/large"]}
    for path, content in (files | {"/d/intact": b"intact"}).items():
        alice.stored(path, content)
    succeeds(node, "backup", backups)
    node.blob_of(files["/d/lost"]).unlink()
    (damaged := node.blob_of(files["/d/damaged"])).unlink()  # the backup has a hard link to it
    damaged.write_bytes(files["/d/damaged"])
    flip(damaged, 4_400_000)
    output = succeeds(node, "restore", backups, "--path", "/d").stdout
    assert all(text in output for text in ("repaired /d/lost", "repaired /d/damaged", "1 unchanged")), output
    assert {path: alice.content(path) for path in files} == files


def test_restore_keeps_private_files_private(start_daemon, tmp_path):
    node, backups = start_daemon(), str(tmp_path / "backups")
    alice, bob = node.client(), node.client("bob")
    for path in ("/public/docs/f", "/public/kept/f", "/taken/docs/f"):
        alice.stored(path)
    for path in ("/public", "/taken"):
        assert alice.patch(path, mode="0700").status == 200
    succeeds(node, "backup", backups)
    for path in ("/public/docs", "/taken"):
        assert alice.delete(path, "recursive=true").status == 204
    assert alice.patch("/public", mode="0755").status == 200
    bob.made("/taken")
    assert bob.patch("/taken", mode="0700").status == 200
    for path in ("/public/docs", "/taken/docs"):
        succeeds(node, "restore", backups, "--path", path)
        assert node.client("carol").get(f"{path}/f").status == 200
    assert bob.get("/public/docs/f").status in (403, 404)
    assert [each["mode"] for each in node.client("carol").directory("/taken").json()["items"]] == ["0700"]
    assert "making private /public/kept/f" in succeeds(node, "restore", backups, "--path", "/public/kept").stdout
    assert bob.get("/public/kept/f").status in (403, 404)


def test_the_choice_of_a_backup(start_daemon, stopped, tmp_path):
    node, backups, latest = start_daemon(), tmp_path / "backups", tmp_path / "latest"
    alice = node.client()
    for content in (b"old", b"new"):
        alice.put("/f", content)
        succeeds(node, "backup", str(backups))
    old, new = sorted(backups.iterdir())
    shutil.copytree(next((stopped.folder / "backups").iterdir()), backups / "2999-01-01T000000Z")
    manifest = backups / "2999-01-01T000000Z/backup.json"
    manifest.write_text(json.dumps(json.loads(manifest.read_text()) | {"sequence": 9}))
    alice.delete("/f")
    done = succeeds(node, "restore", str(backups), "--path", "/f")
    assert (alice.content("/f"), "dated in the future" in done.stderr) == (b"new", True)
    assert "several metadata stores" in callfs("restore", str(backups), "--to", str(tmp_path / "out")).stderr
    assert "another metadata store" in command(node, "restore", str(stopped.folder / "backups"), "--path=/").stderr

    alice.delete("/f")
    for target, status in ((old, 0), (new, 5)):
        latest.unlink(missing_ok=True)
        latest.symlink_to(target)
        assert command(node, "restore", str(latest), "--path", "/f").returncode == status
    assert alice.content("/f") == b"old"


@pytest.mark.parametrize("options", ["--overwrite", "--to x --overwrite --path /", "--path / --deep"])
def test_options_that_do_not_apply(backup, options):
    assert callfs("restore", str(backup), *options.split(), folder=backup.parent).returncode == 2
