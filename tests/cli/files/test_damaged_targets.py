"""A sync replaces content that its target has lost, and its local copies survive a power cut."""

import errno
import os
import sys
from unittest import mock

import pytest

from callfs.cli.files.local_writes import LocalWrites
from callfs.cli.syncing import drift
from tests.support.damage import flip
from tests.support.following import Following
from tests.support.forking import run as run_program
from tests.support.loop_disks import loop_disks
from tests.support.waiting import eventually


@pytest.fixture(autouse=True)
def environment(daemon, tmp_path, monkeypatch):
    monkeypatch.setenv("CALLFS_CLIENT_URL", daemon.origin)
    monkeypatch.setenv("CALLFS_CLIENT_KEY", daemon.keys["alice"])
    for name in ("XDG_CONFIG_HOME", "XDG_STATE_HOME"):
        monkeypatch.setenv(name, str(tmp_path / name))


@pytest.mark.parametrize("way", ["upload", "between servers", "watch"])
def test_known_damage_is_a_difference(run, files, daemon, folder, monkeypatch, way):
    base, content = f"/{os.urandom(6).hex()}", os.urandom(100_000)
    files.write(f"{base}/source/d/f", content)
    original, source, target = daemon.blob_of(content), f":{base}/source", f":{base}/copy"
    if way == "upload":
        run("sync", source, source := str(folder / "local"))
    run("sync", source, target)
    if way == "watch":
        monkeypatch.setattr(drift, "MIN_SCAN_SECONDS", 0)
        monkeypatch.setattr(drift, "_SCAN_PAUSE_FACTOR", 0)
        (following := Following(source, target)).catch_up()
    flip(next(each for each in daemon.blobs_of(content) if each != original), 0)
    assert daemon.client().get(f"{base}/copy/d/f").status >= 500
    eventually(lambda: files.stat(f"{base}/copy/d/f").is_lost)
    if way == "watch":
        assert following.catch_up() == ["copy d/f"]
        following.close()
    else:
        run("sync", source, target)
    assert files.read(f"{base}/copy/d/f") == content


def test_a_failed_flush_is_not_forgotten(tmp_path, monkeypatch):
    (file := tmp_path / "f").write_bytes(b"left by an interrupted run")
    (writes := LocalWrites()).add_if_recent(str(file))
    monkeypatch.setattr(os, "fsync", mock.Mock(side_effect=[OSError(errno.EIO, "only once")]))
    for _ in range(2):
        with pytest.raises(OSError, match="only once"):
            writes.flush()
    assert file.stat().st_mtime == 0


@pytest.mark.root
@pytest.mark.parametrize(("command", "count"), [("sync", 3), ("sync", 4), ("get", 3), ("get", 40), ("watch", 3)])
def test_a_power_cut_after_success_loses_nothing(run, files, tmp_path, command, count):
    base, contents = f"/{os.urandom(6).hex()}", {f"d/{number}": os.urandom(5000) for number in range(count)}
    for name, content in contents.items():
        files.write(f"{base}/{name}", content)
    with loop_disks(tmp_path) as disk:
        disk.create("mkfs.ext4", "a")
        target = disk.inside / "new" / "copy"
        if command == "watch":
            (following := Following(f":{base}", str(target))).catch_up()
            following.close()
        else:
            words = [*disk.forking_wrapper, sys.executable, "-m", "callfs", command, f":{base}"]
            if count == 4:  # an interrupted run has written all files
                (target / "d").mkdir(parents=True)
                for name, content in contents.items():
                    (target / name).write_bytes(content)
                    os.utime(target / name, (files.stat(f"{base}/{name}").mtime.timestamp(),) * 2)
            done = run_program([*words, str(disk.point / "new" / "copy")], environment=os.environ)
            assert done.returncode == 0, done.stderr
        (control := disk.inside / "unsynced").write_bytes(b"x")
        disk.cut_power()
        disk.mount("a")
        assert not control.exists() or not control.read_bytes()
        assert {name: (target / name).read_bytes() for name in contents} == contents
