"""
Checks of the btrfs, md and ZFS arrays below a node's data. Everything in this module blocks.

The state comes from ``/sys`` and ``/proc``, and needs no privileges. An unrecognized device yields no finding.
"""

from collections.abc import Iterable, Iterator
from pathlib import Path

from callfs.runtime.block_devices import devices_of, read_attribute, whole_devices
from callfs.runtime.copy_on_write import btrfs_of
from callfs.runtime.mounts import mount_of
from callfs.storage.finding_codes import Code, Kind, Subject, about
from callfs.storage.findings import Finding, Verdict

_UNMIRRORED_PROFILES = {"single", "dup", "raid0"}
_VOLATILE = {"tmpfs", "devtmpfs", "ramfs", "rootfs", "overlay", "fuse.fuse-overlayfs"}


def check_arrays(directories: Iterable[Path], system: Path = Path("/")) -> list[Finding]:
    """
    Return a finding for each array that holds one of the directories.

    :param system: the directory that contains ``sys`` and ``proc``.
    """
    found: list[Finding] = []
    for directory in directories:
        mount = mount_of(str(directory), system / "proc/self/mountinfo")
        if mount is None:
            continue
        if mount.kind == "zfs":
            found.append(_check_pool(system / "proc/spl/kstat/zfs" / mount.source.parts[0]))
        elif mount.kind == "btrfs" and (btrfs := btrfs_of(directory)):
            state = system / "sys/fs/btrfs" / btrfs.uuid
            found += [check_btrfs(state)] if btrfs.devices > 1 else []
            found += [each for device in state.glob("devices/*") for each in _check_device(device)]
        else:
            found += _check_device(system / "sys/dev/block" / mount.device)
    return list(dict.fromkeys(found))


def is_on_other_disk(path: Path, others: Iterable[Path], system: Path = Path("/")) -> bool:
    """Return whether a path is on permanent storage that shares no disk with any of ``others``."""
    disks = _disks_of(path, system)
    return bool(disks) and all(disks.isdisjoint(_disks_of(each, system)) for each in others)


def _disks_of(path: Path, system: Path) -> set[str]:
    """Identify the devices below a path. A ZFS pool or a network file system counts as one."""
    mount = mount_of(str(path), system / "proc/self/mountinfo")
    if mount is None or mount.kind in _VOLATILE:
        return set()
    if mount.kind == "zfs":
        return {mount.source.parts[0]}
    return set(map(str, devices_of(path, mount, system)))


def check_btrfs(state: Path) -> Finding:
    """Check a btrfs file system that has several devices, given its directory in sysfs."""
    subject, devices = about(Kind.BTRFS_ARRAY, state.name), list(state.glob("devinfo/*"))
    if not devices:
        return Finding(
            Code.ARRAY_NOT_VISIBLE, subject, "its state is not visible", "monitor it with btrfs device stats"
        )
    if missing := sum(read_attribute(each / "missing") == "1" for each in devices):
        step = "reconnect the disk or run btrfs replace, and then run btrfs scrub and btrfs balance"
        return _degraded(
            Code.ARRAY_DEGRADED, subject, f"degraded: {missing} of {len(devices)} devices missing", step
        )
    # A degraded mount creates unmirrored chunks. Even empty ones prevent a writable mount without their device.
    profiles = _profiles(state, "*")
    partial = None
    if has_redundant_data(state) and profiles & _UNMIRRORED_PROFILES:
        step = "run btrfs scrub, and then btrfs balance with -dconvert and -mconvert"
        partial = _degraded(Code.ARRAY_PARTLY_MIRRORED, subject, "some of its chunks are on only one device", step)
        if read_attribute(state / "exclusive_operation") != "balance":
            return partial
    # A disk that fails while it is mounted does not count as missing.
    counters = [line.split() for each in devices for line in read_attribute(each / "error_stats").splitlines()]
    if errors := sorted({name for name, count in counters if count != "0"}):
        step = "check the disks, run btrfs scrub, and reset the counters with btrfs device stats -z"
        # The counters outlast a repair and a reboot, so the array may be healthy.
        text = f"its devices have had errors ({', '.join(errors)})"
        return Finding(Code.ARRAY_ERRORS, subject, text, step, Verdict.AT_RISK, alarm="array", is_advisory=True)
    if partial is not None:
        return partial.as_planned("a balance is running")
    text = f"all {len(devices)} devices are present"
    if profiles & _UNMIRRORED_PROFILES:
        return Finding(Code.ARRAY_NOT_MIRRORED, subject, f"{text}, but its data is not mirrored")
    return Finding(Code.OK, subject, text)


def has_redundant_data(state: Path) -> bool | None:
    """Return whether btrfs keeps any file data on several devices, or ``None`` if its state is not visible."""
    profiles = _profiles(state, "data") | _profiles(state, "mixed")
    return bool(profiles - _UNMIRRORED_PROFILES) if profiles else None


def _profiles(state: Path, kind: str) -> set[str]:
    """Return the profiles, such as ``raid1``, that the chunks of one kind use."""
    sizes = state.glob(f"allocation/{kind}/*/total_bytes")
    return {each.parent.name for each in sizes if read_attribute(each) != "0"}


def _check_pool(pool: Path) -> Finding:
    subject, state = about(Kind.ZFS_POOL, pool.name), read_attribute(pool / "state")
    if not state:
        return Finding(Code.ARRAY_NOT_VISIBLE, subject, "its state is not visible", "monitor it with zpool status")
    if state == "ONLINE":
        return Finding(Code.OK, subject, "its state is ONLINE")
    return _degraded(
        Code.ARRAY_DEGRADED, subject, f"its state is {state}", "run zpool status, and replace the failed disk"
    )


def _check_device(link: Path) -> Iterator[Finding]:
    """Check the md arrays at and below a block device."""
    for device in whole_devices(link):
        if not (level := read_attribute(device / "md/level")):
            continue
        subject, missing = about(Kind.MD_ARRAY, device.name), read_attribute(device / "md/degraded")
        if not missing:
            yield Finding(Code.ARRAY_NOT_MIRRORED, subject, f"{level} has no redundancy")
        elif missing == "0":
            yield Finding(Code.OK, subject, f"all devices of the {level} are present")
        else:
            step = f"run mdadm --detail /dev/{device.name}, and replace the failed disk or wait for the rebuild"
            yield _degraded(
                Code.ARRAY_DEGRADED, subject, f"degraded: the {level} lacks {missing} of its devices", step
            )


def _degraded(code: Code, subject: Subject, text: str, next_step: str) -> Finding:
    return Finding(code, subject, text, next_step, Verdict.AT_RISK, alarm="array")
