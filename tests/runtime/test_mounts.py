"""Disks that should be mounted and aren't."""

import os
from pathlib import Path

import pytest

from callfs.runtime.mounts import file_system_type, missing_mount

FSTAB = """\
# <file system> <mount point> <type> <options> <dump> <pass>
UUID=1 / ext4 defaults 0 1
UUID=2 /srv/files ext4 defaults 0 2
UUID=3 /srv/more\\040files xfs defaults 0 2
UUID=4 /home ext4 defaults 0 2
  # UUID=5 /old ext4
/swap none swap sw 0 0

short
"""
MOUNTED = """\
22 1 8:1 / / rw,relatime shared:1 - ext4 /dev/sda1 rw
36 22 8:2 / /home rw,relatime shared:7 - ext4 /dev/sda2 rw
"""


@pytest.mark.parametrize(
    ("path", "expected"),
    [
        ("/srv/files", "/srv/files"),
        ("/srv/files/callfs/data", "/srv/files"),
        ("/srv/more files/x", "/srv/more files"),
        ("/srv/files2", None),
        ("/home/callfs", None),
        ("/var/lib/callfs", None),
        ("/old/x", None),
    ],
)
def test_what_lies_where_nothing_is_mounted(tmp_path: Path, path: str, expected: str | None) -> None:
    """Only a mount point that is named, and has nothing on it, is missing."""
    (tmp_path / "fstab").write_text(FSTAB)
    (tmp_path / "mounted").write_text(MOUNTED)
    found = missing_mount([Path("/var/log"), Path(path)], tmp_path / "fstab", tmp_path / "mounted")
    assert found == (None if expected is None else Path(expected))


@pytest.mark.parametrize(
    ("mounts", "is_missing"),
    [
        (["8:1 /srv/files /srv/files rw - ext4 /dev/sda1 rw"], True),
        (["8:1 /srv/files/data /srv/files/data rw - ext4 /dev/sda1 rw"], True),
        (["8:3 / /srv/files ro - ext4 /dev/sdb rw", "8:3 /data /srv/files/data rw - ext4 /dev/sdb rw"], False),
        (["8:1 /elsewhere /srv/files rw - ext4 /dev/sda1 rw"], False),
        (["0:9 / /srv rw - btrfs /dev/b subvolid=5", "0:9 /files /srv/files rw - btrfs /dev/b subvolid=7"], False),
    ],
)
def test_a_writable_path_of_a_sandbox_is_no_disk(tmp_path: Path, mounts: list[str], is_missing: bool) -> None:
    """systemd mounts each of a unit's ``ReadWritePaths`` on itself, even an empty mount point."""
    (tmp_path / "fstab").write_text(FSTAB)
    (tmp_path / "mounted").write_text(MOUNTED + "".join(f"40 22 {each}\n" for each in mounts))
    found = missing_mount([Path("/srv/files/data")], tmp_path / "fstab", tmp_path / "mounted")
    assert found == (Path("/srv/files") if is_missing else None)


def test_a_directory_that_fstab_binds_to_itself(tmp_path: Path) -> None:
    """Such an entry only changes the mount options."""
    (tmp_path / "fstab").write_text("/srv /srv none bind,nosuid 0 0\n")
    (tmp_path / "mounted").write_text(MOUNTED + "40 22 8:1 /srv /srv rw,nosuid - ext4 /dev/sda1 rw\n")
    assert missing_mount([Path("/srv/files")], tmp_path / "fstab", tmp_path / "mounted") is None


def test_nothing_can_be_told(tmp_path: Path) -> None:
    """A container without these files, and a chroot with another system's, are taken as they are."""
    (tmp_path / "fstab").write_text(FSTAB)
    (tmp_path / "mounted").write_text(MOUNTED)
    assert missing_mount([Path("/srv/files")], tmp_path / "fstab", tmp_path / "none") is None
    assert missing_mount([Path("/srv/files")], tmp_path / "none", tmp_path / "mounted") is None
    (tmp_path / "chroot").write_text(MOUNTED.splitlines()[1] + "\n")
    assert missing_mount([Path("/srv/files")], tmp_path / "fstab", tmp_path / "chroot") is None


@pytest.mark.parametrize("name", [b"B\xfccher", "диск".encode(), b"a b", b"a\rb\x0bc", b"a - b", b"a\\101"])
def test_any_mount_point_name(tmp_path: Path, name: bytes) -> None:
    """The type is that of the innermost mount, whatever bytes its name has. The source may be empty."""
    escaped = name.replace(b"\\", b"\\134").replace(b" ", b"\\040")
    line = b"40 22 0:50 / /missing/%b rw - fuse.mergerfs  rw\n" % escaped
    (tmp_path / "mountinfo").write_bytes(MOUNTED.encode() + line)
    assert file_system_type(f"/missing/{os.fsdecode(name)}/files", tmp_path / "mountinfo") == "fuse.mergerfs"
    assert file_system_type(f"/missing/{os.fsdecode(name)}2", tmp_path / "mountinfo") == "ext4"


def test_hidden_mount(tmp_path: Path) -> None:
    """A mount that a later one hides does not count, although its mount point is the longest prefix."""
    hidden = b"999999 1 8:1 / /proc/sys/kernel rw - ext4 /dev/sda1 rw\n"
    (tmp_path / "mountinfo").write_bytes(hidden + Path("/proc/self/mountinfo").read_bytes())
    assert file_system_type("/proc/sys/kernel", tmp_path / "mountinfo") == "proc"
