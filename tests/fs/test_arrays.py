"""The state of arrays, in trees that imitate ``/sys`` and ``/proc``. The manual's tests use a real btrfs."""

from pathlib import Path

import pytest

from callfs.jobs.health.arrays import check_arrays, check_btrfs, is_on_other_disk

BLOCK = "sys/devices/virtual/block"


def build(root, files, links=()):
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(f"{text}\n")
    for name, target in dict(links).items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).symlink_to(target)


def check(root, device, kind):
    table = f"1 0 8:1 / / rw - ext4 /dev/sda1 rw\n2 1 {device} / /array rw shared:7 - {kind} rw"
    build(root, {"proc/self/mountinfo": table})
    found = check_arrays([Path("/array/data"), Path("/array/db"), Path("/elsewhere")], root)
    return [(each.subject.kind, each.subject.name, each.severity) for each in found]


@pytest.mark.parametrize("device", ["9:0", "259:0", "253:1"], ids=["whole", "partition", "lvm-on-luks"])
@pytest.mark.parametrize(
    ("state", "severity"),
    [
        ({"level": "raid1", "degraded": 0}, "info"),
        ({"level": "raid6", "degraded": 2}, "critical"),
        ({"level": "raid0"}, "info"),
    ],
)
def test_md(tmp_path, device, state, severity):
    files = {f"{BLOCK}/md0/md/{name}": value for name, value in state.items()}
    files |= {f"{BLOCK}/md0/md0p1/partition": 1, "sys/devices/pci0/block/sdb/sdb1/partition": 1}
    links = {
        "sys/dev/block/9:0": "../../devices/virtual/block/md0",
        "sys/dev/block/259:0": "../../devices/virtual/block/md0/md0p1",
        "sys/dev/block/253:1": "../../devices/virtual/block/dm-1",
        f"{BLOCK}/dm-1/slaves/dm-0": "../../dm-0",
        f"{BLOCK}/dm-0/slaves/md0p1": "../../md0/md0p1",
        f"{BLOCK}/md0/slaves/sdb1": "../../../../pci0/block/sdb/sdb1",
    }
    build(tmp_path, files, links)
    assert check(tmp_path, device, "xfs /dev/mapper/data") == [("md_array", "md0", severity)]


@pytest.mark.parametrize(
    ("state", "severity"), [("ONLINE", "info"), ("DEGRADED", "critical"), ("SUSPENDED", "critical")]
)
def test_zfs(tmp_path, state, severity):
    build(tmp_path, {"proc/spl/kstat/zfs/my tank/state": state, "proc/spl/kstat/zfs/other/state": "FAULTED"})
    assert check(tmp_path, "0:51", r"zfs my\040tank/srv/callfs") == [("zfs_pool", "my tank", severity)]


def test_nothing_is_claimed_about_an_unknown_device(tmp_path):
    assert check(tmp_path, "0:51", "nfs4 server:/export") == []


@pytest.mark.parametrize(
    ("change", "code", "severity"),
    [
        ({"allocation/data/single/total_bytes": 0}, "ok", "info"),
        ({"allocation/data/single/total_bytes": 4096}, "array_partly_mirrored", "critical"),
        (
            {"allocation/data/single/total_bytes": 4096, "allocation/data/raid1/total_bytes": 0},
            "array_not_mirrored",
            "info",
        ),
        ({"devinfo/2/error_stats": "write_errs 7\nread_errs 0"}, "array_errors", "critical"),
    ],
)
def test_btrfs_with_all_devices(tmp_path, change, code, severity):
    chunks = {f"allocation/{kind}/raid1/total_bytes": 16384 for kind in ("data", "metadata", "system")}
    build(tmp_path, {"devinfo/1/missing": 0, "devinfo/2/missing": 0} | chunks | change)
    found = check_btrfs(tmp_path)
    assert (found.code, found.severity) == (code, severity)
    assert found.is_advisory == ("(write_errs)" in found.text) == (code == "array_errors")


@pytest.mark.parametrize(("operation", "errors"), [("balance", 0), ("balance", 1), ("balance paused", 0)])
def test_btrfs_that_is_being_mirrored(tmp_path, operation, errors):
    chunks = {f"allocation/data/{profile}/total_bytes": 16384 for profile in ("single", "raid1")}
    devices = {"devinfo/1/missing": 0, "devinfo/2/error_stats": f"write_errs {errors}"}
    build(tmp_path, chunks | devices | {"exclusive_operation": operation})
    found = check_btrfs(tmp_path)
    assert (found.is_problem, found.needs_action) == (True, (operation, errors) != ("balance", 0))


@pytest.mark.parametrize(
    ("device", "kind", "expected"),
    [
        *(("0:9", kind, False) for kind in ("tmpfs", "ramfs", "overlay")),
        *((device, "ext4", False) for device in ("8:1", "8:2", "253:0")),
        ("8:17", "ext4", True),
        ("0:9", "nfs4", True),
    ],
)
def test_other_disks(tmp_path, device, kind, expected):
    devices = {"8:1": "sda/sda1", "8:2": "sda/sda2", "8:17": "sdb/sdb1", "253:0": "dm-0"}
    files = {f"{BLOCK}/{name}/partition": 1 for name in devices.values() if "/" in name}
    links = {f"sys/dev/block/{number}": tmp_path / BLOCK / name for number, name in devices.items()}
    table = f"1 0 8:1 / / rw - ext4 /dev/sda1 rw\n2 1 {device} / /second rw - {kind} source rw"
    build(tmp_path, files | {"proc/self/mountinfo": table}, links | {f"{BLOCK}/dm-0/slaves/sda2": "../../sda/sda2"})
    assert is_on_other_disk(Path("/second/backup"), [Path("/first/data")], tmp_path) == expected
