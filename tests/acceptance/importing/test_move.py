"""``callfs import --move``, crashes and reflinks."""

import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from callfs.backends.localfs.extents import shared_bytes
from tests.acceptance.importing.conftest import (
    LARGE,
    MTIME_NS,
    client_of,
    hooked,
    importing,
    local_files,
    remote_files,
    write_tree,
)
from tests.acceptance.test_changes import requests_in_flight
from tests.support.daemon import callfs
from tests.support.damage import flip
from tests.support.encryption import enable, files_with
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow

FILES = {f"{number % 4}/{number}": os.urandom(LARGE if number % 10 == 0 else 100) for number in range(40)}
KILLED_AT_REMOVAL = """
import itertools
removals = itertools.count(1)
def hook(event, arguments):
    if event == "os.remove" and len(arguments[0]) < 20 and next(removals) == {number}:
        os.kill(os.getpid(), signal.SIGKILL)
sys.addaudithook(hook)"""
BEFORE_REMOVAL = """
from callfs.cli.importing.directory import DirectorySource
remove = DirectorySource.remove
def interfere_and_remove(self, file, sha256):
    path = self.locate(file.path)
    {code}
    remove(self, file, sha256)
DirectorySource.remove = interfere_and_remove"""
BEFORE_VERIFICATION = """
import pathlib
from callfs.cli.importing.batch_job import BatchJob
remove = BatchJob._remove_sources
def damage_and_remove(self):
    for blob in pathlib.Path("{root}").glob("blobs/*/*"):
        blob.write_bytes(bytes(blob.stat().st_size))
    remove(self)
BatchJob._remove_sources = damage_and_remove"""
UNAVAILABLE = """
from callfs.cli.importing.batch_job import BatchJob
from callfs.client import PeerUnavailable
BatchJob._verify = lambda _, copies: [PeerUnavailable("unavailable") for _ in copies]"""


def test_move(node, admin, source, top):
    write_tree(source, FILES)
    os.link(source / "0/0", source / "1/second name")
    (source / "hollow").mkdir()
    assert "41 removed from the source" in importing(node, "--move", source, top).stdout
    assert remote_files(admin, top) == FILES | {"1/second name": FILES["0/0"]}
    assert admin.stat(f"{top}/hollow").is_directory
    assert list(source.iterdir()) == []


@pytest.mark.parametrize("was_copied_first", [False, True])
def test_a_new_file_under_a_moved_name_does_not_replace_it(node, admin, source, top, was_copied_first):
    write_tree(source, {"IMG_1": b"first"})
    if was_copied_first:
        importing(node, source, top)
    importing(node, "--move", source, top)
    write_tree(source, {"IMG_1": b"other"})
    for options in (["--move"], []):
        importing(node, *options, source, top, status=5)
    assert (remote_files(admin, top), local_files(source)) == ({"IMG_1": b"first"}, {"IMG_1": b"other"})


def test_a_change_that_keeps_size_and_mtime_is_moved(node, admin, source, top):
    write_tree(source, {"f": b"old"})
    importing(node, source, top)
    write_tree(source, {"f": b"new"})
    importing(node, "--move", source, top)
    assert (remote_files(admin, top), local_files(source)) == ({"f": b"new"}, {})


def test_a_source_that_changed_after_its_copy_is_kept(node, admin, source, top):
    write_tree(source, {"f": b"old"})
    code = f"os.write(fd := os.open(path, os.O_WRONLY), b'new'); os.close(fd); os.utime(path, ns=(0, {MTIME_NS}))"
    done = importing(node, "--move", source, top, status=5, program=hooked(BEFORE_REMOVAL.format(code=code)))
    assert "the source file was not removed" in done.stderr
    assert local_files(source) == {"f": b"new"}
    importing(node, "--move", source, top)
    assert (remote_files(admin, top), local_files(source)) == ({"f": b"new"}, {})


def test_a_source_that_is_replaced_during_the_last_check_is_kept(node, source, tmp_path, top):
    write_tree(source, {"f": b"old"})
    write_tree(tmp_path, {"saved": b"new"})
    code = (
        "read = os.read; os.read = lambda *given: "
        f"(os.path.exists('{tmp_path}/saved') and os.rename('{tmp_path}/saved', path)) or read(*given)"
    )
    importing(node, "--move", source, top, status=5, program=hooked(BEFORE_REMOVAL.format(code=code)))
    assert local_files(source) == {"f": b"new"}


def test_a_source_that_is_open_for_writing_is_kept(node, source, top):
    write_tree(source, {"log": b"line"})
    with (source / "log").open("ab"):
        assert "open for writing" in importing(node, "--move", source, top, status=5).stderr
    assert local_files(source) == {"log": b"line"}


def test_a_failed_removal_does_not_expose_an_earlier_move(node, admin, source, top):
    write_tree(source, {"f": b"first"})
    importing(node, "--move", source, top)
    write_tree(source, {"f": b"first"})
    with (source / "f").open("ab") as file:
        importing(node, "--move", source, top, status=5)
        file.write(b" and more")
    importing(node, source, top, status=5)
    assert remote_files(admin, top) == {"f": b"first"}


@pytest.mark.root
def test_a_fresh_file_is_kept_if_its_writers_cannot_be_detected(node, source, top):
    write_tree(source, {"old": b"1", "fresh": b"2"})
    os.utime(source / "fresh")
    for name in ("old", "fresh"):
        os.chown(source / name, 1234, 1234)
    importing(node, "--move", source, top, status=5, before=("setpriv", "--bounding-set", "-lease"))
    assert local_files(source) == {"fresh": b"2"}


def test_a_file_that_appears_during_a_move_is_reported(node, source, top):
    write_tree(source, {"f": b"1"})
    appearing = hooked(BEFORE_REMOVAL.format(code="open(path + '2', 'x').close()"))
    assert "f2: appeared during" in importing(node, "--move", source, top, status=5, program=appearing).stderr


def test_a_fuse_mount_may_be_the_destination_itself(node, admin, source, top):
    write_tree(source, {"f": b"1"})
    admin.write(f"{top}/f", b"1")
    fuse = hooked("import callfs.cli.importing.directory as d; d.file_system_type = lambda _: 'fuse.rclone'")
    importing(node, "--move", source, top, status=1, program=fuse)
    assert local_files(source) == {"f": b"1"}


def test_a_source_is_kept_if_its_copy_is_damaged(start_daemon, source):
    daemon, content = start_daemon({"integrity": {"verify_reads": False}}), os.urandom(100_000)
    write_tree(source, {"f": content})
    damaging = hooked(BEFORE_VERIFICATION.format(root=daemon.root))
    done = importing(daemon, "--move", source, "/d", status=1, program=damaging)
    assert "could not be verified" in done.stderr
    assert local_files(source) == {"f": content}
    assert "repaired /d/f" in importing(daemon, "--move", source, "/d").stdout
    assert (daemon.client("carol").content("/d/f"), local_files(source)) == (content, {})


def test_a_repair_does_not_make_a_file_replaceable(node, admin, source, top):
    content = os.urandom(LARGE)
    admin.write(f"{top}/f", content)
    write_tree(source, {"f": content})
    flip(node.blob_of(content), LARGE - 5)
    assert f"would repair {top}/f" in importing(node, "--checksum", "--dry-run", source, top).stdout
    assert f"repaired {top}/f" in importing(node, "--checksum", source, top).stdout
    write_tree(source, {"f": b"other"})
    importing(node, source, top, status=5)
    assert remote_files(admin, top) == {"f": content}


def test_an_unavailable_copy_is_not_verified(node, source, top):
    content = os.urandom(100_000)
    write_tree(source, {"f": content})
    importing(node, source, top)
    done = importing(node, "--checksum", source, top, status=6, program=hooked(UNAVAILABLE))
    assert ("could not be verified" in done.stderr, "unchanged" in done.stdout) == (True, False)


def test_a_missing_copy_is_not_taken_for_a_missing_source(node, source, top):
    write_tree(source, {"f": b"content"})
    missing = hooked(UNAVAILABLE.replace("PeerUnavailable", "FileNotFound"))
    done = importing(node, "--move", source, top, status=3, program=missing)
    assert "the source file was not removed" in done.stderr
    assert (source / "f").read_bytes() == b"content"


def _move_until_killed(daemon, source, target, removals):
    """Kill a move, and wait for the node to finish its last batches, with which a rerun would conflict."""
    killed = hooked(KILLED_AT_REMOVAL.format(number=removals))
    importing(daemon, "--move", source, target, status=-signal.SIGKILL, program=killed)
    eventually(lambda: requests_in_flight(daemon) == 0, what="the end of the killed command's requests")


def test_killing_the_command(node, admin, source, top):
    write_tree(source, FILES)
    _move_until_killed(node, source, top, 7)
    assert 0 < len(local_files(source)) < len(FILES)
    assert remote_files(admin, top) | local_files(source) == FILES
    importing(node, "--move", source, top)
    assert (remote_files(admin, top), local_files(source)) == (FILES, {})


@pytest.mark.parametrize("step", ["blob.written", "write.before_command", "write.after_command"])
def test_killing_the_node(start_daemon, source, step):
    write_tree(source, FILES)
    daemon = start_daemon(start=False)
    daemon.start(launcher=[sys.executable, "-m", "tests.support.failing_daemon", step, "20"])
    done = importing(daemon, "--move", source, "/d", status=None)
    assert done.returncode != 0
    assert "stopped before it was complete" in done.stdout
    daemon.wait_ended()
    with client_of(daemon.start()) as client:
        assert remote_files(client, "/d") | local_files(source) == FILES
        importing(daemon, "--move", source, "/d")
        assert (remote_files(client, "/d"), local_files(source)) == (FILES, {})


@pytest.fixture
def xfs(tmp_path, needs_root):
    """Yield a command prefix under which ``disk`` is an XFS file system, and the path at which the test sees it."""
    path = f"{os.environ['PATH']}:/usr/sbin"
    assert shutil.which("mkfs.xfs", path=path), "install xfsprogs with 'make servers'"
    (tmp_path / "disk").mkdir()
    script = "truncate -s 320M image && mkfs.xfs -q image && mount -o loop image disk && echo ready && read -r _"
    with subprocess.Popen(
        ["unshare", "--mount", "sh", "-c", script],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        cwd=tmp_path,
        env={"PATH": path},
    ) as holder:
        assert holder.stdout.readline() == b"ready\n", "this test mounts XFS on a loop device: run it as root"
        yield (
            ("nsenter", f"--mount=/proc/{holder.pid}/ns/mnt", f"--wd={Path.cwd()}"),
            Path(f"/proc/{holder.pid}/cwd/disk"),
        )
    (tmp_path / "image").unlink()


def test_reflinks(xfs, start_daemon, tmp_path):
    (inside, disk), content = xfs, os.urandom(20_000_000)
    backend = {"localfs_root_path": str(tmp_path / "disk/data")}
    daemon = start_daemon({"backend": backend, "server": {"min_free_bytes": 0}}, wrapper=inside)
    write_tree(disk / "source", {"video": content})
    os.sync()
    free = shutil.disk_usage(disk).free
    importing(daemon, tmp_path / "disk/source", "/d", before=inside)
    assert free - shutil.disk_usage(disk).free < len(content) / 10
    with (disk / "source/video").open("r+b") as file:
        file.write(b"changed in place")
    with client_of(daemon) as client:
        assert client.read("/d/video") == content
        importing(daemon, "--move", tmp_path / "disk/source", "/d", before=inside)
        assert client.read("/d/video") == b"changed in place" + content[16:]
    assert local_files(disk / "source") == local_files(disk / "data/staging") == {}
    assert daemon.fsck("--deep").returncode == 0


@pytest.mark.tools
def test_a_real_tree_survives_a_killed_move_and_an_export(start_daemon, tmp_path):
    """For a larger tree, run with CALLFS_TEST_TREE=/usr/share and --timeout=900."""
    original, copy = Path(os.environ.get("CALLFS_TEST_TREE", "/usr/share/perl")), tmp_path / "copy"
    subprocess.run(["cp", "-a", original, copy], check=True)
    daemon, expected = start_daemon(), _described(copy)
    counted = sum(len(Path(name).name) < 20 for name in expected)  # the hook ignores long names, such as blob IDs
    _move_until_killed(daemon, copy, "/tree", counted // 2)
    errors = importing(daemon, "--move", copy, "/tree", status=None).stderr.splitlines()
    assert all(line.endswith(("because it is a symlink", " files")) for line in errors), errors
    assert local_files(copy) == {}
    assert daemon.terminate() == 0
    exported = callfs(
        "export", "-c", str(daemon.config_path), "--path", "/tree", str(tmp_path / "out"), timeout_seconds=600
    )
    assert exported.returncode == 0, exported.stderr
    assert _described(tmp_path / "out") == expected


def _described(root):
    return {
        name: (hash(data), (root / name).stat().st_mtime_ns // 1000) for name, data in local_files(root).items()
    }


def test_the_early_purge_knows_what_a_clone_shares(xfs):
    source, clone, size = xfs[1] / "source", xfs[1] / "clone", 1 << 20
    source.write_bytes(os.urandom(size))
    subprocess.run(["cp", "--reflink=always", source, clone], check=True)
    assert shared_bytes(str(clone), size) == size
    os.truncate(source, size // 4)
    assert shared_bytes(str(clone), size) == size // 4


def test_nothing_is_cloned_onto_encrypted_disks(xfs, start_daemon, tmp_path):
    (inside, disk), content = xfs, os.urandom(2_000_000)
    backend = {"localfs_root_path": str(tmp_path / "disk/data")}
    daemon = start_daemon({"backend": backend, "server": {"min_free_bytes": 0}}, wrapper=inside)
    enable(tmp_path / "saved.keys", daemon)
    write_tree(disk / "source", {"a": content, "b": content})
    no_clones = hooked("import fcntl; fcntl.ioctl = lambda *_: os._exit(9)")
    importing(daemon, "--move", tmp_path / "disk/source", "/d", before=inside, program=no_clones)
    with client_of(daemon) as client:
        assert client.read("/d/a") == client.read("/d/b") == content
    assert files_with(content[:40], disk) == []
