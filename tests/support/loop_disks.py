"""Real file systems on loop devices, mounted in a private namespace. This needs root."""

import fcntl
import os
import shutil
import struct
import subprocess
from contextlib import contextmanager
from pathlib import Path

from tests.support.forking import die_with_parent

PATH = f"{os.environ['PATH']}:/usr/sbin"
_SHUTDOWN, _WITHOUT_JOURNAL = 0x8004587D, 2  # the same ioctl in ext4 and XFS


class LoopDisks:
    """
    Disk images and a mount point.

    :ivar wrapper: the command prefix that enters the namespace.
    :ivar forking_wrapper: the same for :mod:`tests.support.forking`, which then saves the imports.
    :ivar inside: the mount point as the test sees it.
    """

    size = "1G"

    def __init__(self, folder, pid):
        self.folder, self.point, self.devices = folder, folder / "disk", {}
        self.point.mkdir()
        self.wrapper = ("nsenter", f"--mount=/proc/{pid}/ns/mnt", f"--wd={Path.cwd()}")
        self.forking_wrapper = ("nsenter", "--target", str(pid), "--mount")
        self.inside = Path(f"/proc/{pid}/root{self.point}")

    def run(self, script):
        command = [*self.wrapper, "sh", "-ec", script]
        done = subprocess.run(command, capture_output=True, text=True, env={"PATH": PATH}, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout.strip()

    def attach(self, name):
        image = self.folder / f"{name}.img"
        self.devices[name] = self.run(f"truncate -s {self.size} {image}; losetup --find --show {image}")
        return self.devices[name]

    def mount(self, *names, options="rw"):
        """Mount the file system as after a reboot with only these disks."""
        self.release()
        first, *others = map(self.attach, names)
        self.run(f"mount -o {options}{''.join(f',device={each}' for each in others)} {first} {self.point}")

    def create(self, mkfs, *names, options="rw"):
        assert shutil.which(mkfs.split()[0], path=PATH), f"install {mkfs.split()[0]} with 'make servers'"
        self.run(f"{mkfs} -q {' '.join(map(self.attach, names))}")
        self.mount(*names, options=options)

    def cut_power(self):
        """Stop the file system without writing its cache or its journal. :meth:`mount` then shows what is left."""
        descriptor = os.open(self.inside, os.O_RDONLY)
        try:
            fcntl.ioctl(descriptor, _SHUTDOWN, struct.pack("I", _WITHOUT_JOURNAL))
        finally:
            os.close(descriptor)
        self.run(f"umount {self.point}")  # XFS no longer answers the question whether it is mounted

    def release(self):
        self.run(f"! mountpoint -q {self.point} || umount --lazy {self.point}")
        while self.devices:
            self.run(f"losetup --detach {self.devices.popitem()[1]}")

    def settings(self):
        """Return the default layout, in which the database is in the data directory."""
        (self.inside / "callfs").mkdir(exist_ok=True)
        return {
            "backend": {"localfs_root_path": f"{self.point}/callfs", "inline_max_size": "auto"},
            "metadata_store": {"sqlite_path": f"{self.point}/callfs/callfs.sqlite3"},
        }


@contextmanager
def loop_disks(folder, kind=LoopDisks):
    command = ["unshare", "--mount", "sh", "-c", "echo ready; read -r _"]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, preexec_fn=die_with_parent
    ) as holder:
        assert holder.stdout.readline() == b"ready\n", "this test mounts loop devices: run it as root"
        disks = kind(folder, holder.pid)
        try:
            yield disks
        finally:
            disks.release()
            for image in folder.glob("*.img"):
                image.unlink()
