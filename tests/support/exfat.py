"""A real file system that ignores case and has no modes: exFAT through FUSE, in a private mount namespace."""

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

_SIZE_BYTES = 16 * 1024 * 1024
# The shell unmounts when its standard input closes, so nothing outlives the test process.
_SCRIPT = """
mkfs.exfat "$1" >/dev/null && mount -t exfat-fuse -o loop "$1" "$2" >/dev/null && mount --bind "$2" /mnt || exit
echo ready
read -r _
umount -l /mnt "$2"
"""


@contextmanager
def exfat_disk(directory: Path) -> Iterator[Path]:
    """
    Create an empty exFAT file system in ``directory``, and yield the path at which every process sees it.

    The path starts with the namespace's root. Below that root the disk is also at ``mnt``, open to all users.
    """
    path = f"{os.environ['PATH']}:/usr/sbin"
    assert shutil.which("mount.exfat-fuse", path=path), "install exfat-fuse and exfatprogs with 'make servers'"
    image, mount_point = directory / "exfat.img", directory / "exfat"
    mount_point.mkdir()
    image.touch()
    os.truncate(image, _SIZE_BYTES)
    with subprocess.Popen(
        ["unshare", "--mount", "sh", "-c", _SCRIPT, "sh", str(image), str(mount_point)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        env={"PATH": path},
    ) as holder:
        assert holder.stdout is not None
        assert holder.stdout.readline() == b"ready\n", "this test mounts exFAT on a loop device: run it as root"
        yield Path(f"/proc/{holder.pid}/root") / mount_point.relative_to("/")
