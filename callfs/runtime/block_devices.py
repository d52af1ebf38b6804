"""Finds the block devices below a path in sysfs. Everything in this module blocks."""

from collections.abc import Iterator
from pathlib import Path

from callfs.runtime.copy_on_write import btrfs_of
from callfs.runtime.file_status import is_directory
from callfs.runtime.mounts import Mount, mount_of

_VIRTUAL_NAMES = ("vd", "xvd", "rbd", "nbd")
_VIRTUAL_VENDORS = {"QEMU", "VMware", "Msft", "Google", "VBOX"}


def devices_of(path: Path, mount: Mount, system: Path = Path("/")) -> set[Path]:
    """
    Return the sysfs directories of the devices that hold a path on a mount.

    :param system: the directory that contains ``sys`` and ``proc``.
    """
    links = [system / "sys/dev/block" / mount.device]
    if mount.kind == "btrfs" and (btrfs := btrfs_of(path if is_directory(path) else path.parent)):
        links += (system / "sys/fs/btrfs" / btrfs.uuid).glob("devices/*")
    return {device for link in links for device in whole_devices(link)}


def whole_devices(link: Path) -> Iterator[Path]:
    """Yield the whole block devices at and below a device, through partitions, LUKS, LVM and md."""
    device = link.resolve()
    if read_attribute(device / "partition"):
        device = device.parent
    yield device
    for lower in sorted(device.glob("slaves/*")):
        yield from whole_devices(lower)


def is_on_hard_disk(path: Path, system: Path = Path("/")) -> bool:
    """Return whether a path is known to be on a rotating disk."""
    mount = mount_of(str(path), system / "proc/self/mountinfo")
    return mount is not None and any(map(_rotates, devices_of(path, mount, system)))


def _rotates(device: Path) -> bool:
    # Most virtual disks claim to rotate, whatever is behind them. Stacked devices repeat their members' claim.
    is_virtual = (
        device.name.startswith(_VIRTUAL_NAMES) or read_attribute(device / "device/vendor") in _VIRTUAL_VENDORS
    )
    if is_virtual or any(device.glob("slaves/*")):
        return False
    return read_attribute(device / "queue/rotational") == "1"


def read_attribute(file: Path) -> str:
    """Return the value of a file in ``/sys`` or ``/proc``, or an empty string if it is unreadable."""
    try:
        return file.read_text().strip()
    except OSError:
        return ""
