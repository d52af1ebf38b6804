"""Following the advice about a machine ends each finding. Faults of the kernel and of disks are simulated."""

import time
from dataclasses import replace
from datetime import datetime, timedelta
from pathlib import Path
from types import SimpleNamespace

import pytest

from callfs.cli.tls import self_signed_pair
from callfs.config.schema import BackendConfig, Config, MetadataStoreConfig, ServerConfig
from callfs.jobs.health import machine
from callfs.jobs.health.arrays import check_arrays, check_btrfs
from callfs.jobs.health.failed_backup import find_or_record_failure
from callfs.runtime.disk_space import DiskState
from tests.fs.test_arrays import build
from tests.support.advice import follows_advice


def steps(findings):
    return "\n".join(each.next_step for each in findings if each.needs_action)


@pytest.fixture
def config(tmp_path):
    (tmp_path / "cert").write_text(self_signed_pair(["localhost"], 90)[0])
    return Config(
        server=ServerConfig(min_free_bytes=1024, cert_file=tmp_path / "cert"),
        backend=BackendConfig(localfs_root_path=tmp_path),
        metadata_store=MetadataStoreConfig(sqlite_path=tmp_path / "db"),
    )


def clock(days):
    return SimpleNamespace(now=lambda zone: datetime.now(zone) + timedelta(days=days))


@follows_advice(
    "callfs.jobs.health.machine",
    "must be owned by",
    "free up space",
    "check the kernel log",
    "correct this machine's clock",
    "set LimitNOFILE=65536",
)
@pytest.mark.parametrize(
    ("name", "fault", "advice"),
    [
        ("os.access", lambda *_: False, "must be owned by"),
        ("shutil.disk_usage", lambda _: SimpleNamespace(free=2000), "callfs trash empty"),
        ("disk_state", lambda *_: DiskState.FULL, "callfs trash empty"),
        ("disk_state", lambda *_: DiskState.READ_ONLY, "mount it again"),
        ("datetime", clock(-9), "correct this machine's clock"),
        ("resource.prlimit", lambda *_: (1024, 1024), "and restart it"),
    ],
)
def test_a_fault_of_the_system(config, monkeypatch, name, fault, advice):
    monkeypatch.setattr("resource.prlimit", lambda *_: (65536, 65536))
    with monkeypatch.context() as patch:
        patch.setattr(f"callfs.jobs.health.machine.{name}", fault)
        assert advice in steps(machine.check_machine(config, None))
    assert advice not in steps(machine.check_machine(config, None))


@follows_advice("callfs.jobs.health.machine", "check that its disk is mounted")
def test_a_missing_directory(config, tmp_path):
    config = replace(config, backend=BackendConfig(localfs_root_path=tmp_path / "disk/data"))
    assert "mounted" in steps(machine.check_directories(config))
    config.backend.localfs_root_path.mkdir(parents=True)
    assert not steps(machine.check_directories(config))


@follows_advice("callfs.jobs.health.machine", "may enter each directory above it")
def test_an_inaccessible_directory(config, tmp_path):
    config = replace(config, backend=BackendConfig(localfs_root_path=tmp_path / "disk/inner/data"))
    (tmp_path / "disk").symlink_to("disk")  # unlike a mode, a loop also stops root
    assert "may enter" in steps(machine.check_machine(config, None))
    assert "the scheduled backup failed" in find_or_record_failure(config, time.time())[0].text
    (tmp_path / "disk").unlink()
    config.backend.localfs_root_path.mkdir(parents=True)
    assert not steps(machine.check_directories(config))


@follows_advice("callfs.jobs.health.machine", "install a new certificate")
@pytest.mark.parametrize(("lifetime", "calm", "late"), [(6, 4, 5), (90, 61, 70), (365, 330, 340)])
def test_a_certificate_that_is_new_or_about_to_be_renewed(config, monkeypatch, lifetime, calm, late):
    config.server.cert_file.write_text(self_signed_pair(["localhost"], lifetime)[0])
    for age in (late, calm, 0):
        monkeypatch.setattr(machine, "datetime", clock(age))
        assert ("install a new" in steps(machine.check_certificates(config))) == (age == late)


@follows_advice("callfs.jobs.health.acme", "run the command as root")
def test_unreadable_acme_files(config, monkeypatch):
    def deny(_):
        raise PermissionError("denied")

    config = replace(config, server=ServerConfig(acme_domains=("files.example.org",)))
    with monkeypatch.context() as patch:
        patch.setattr(Path, "read_bytes", deny)
        assert "as root" in machine.check_acme(config, 0, None).next_step
    assert "as root" not in machine.check_acme(config, 0, None).next_step


@follows_advice("callfs.jobs.health.arrays", "reconnect the disk", "-dconvert", "device stats -z")
def test_a_btrfs_disk_returns(tmp_path):
    repairs = [
        ("reconnect the disk", "devinfo/2/missing", 1, 0),
        ("-dconvert", "allocation/data/single/total_bytes", 4096, 0),
        ("device stats -z", "devinfo/2/error_stats", "write_errs 7", "write_errs 0"),
    ]
    build(tmp_path, {"allocation/data/raid1/total_bytes": 4096} | {name: bad for _, name, bad, _ in repairs})
    for advice, name, _, good in repairs:
        assert advice in check_btrfs(tmp_path).next_step
        build(tmp_path, {name: good})
    assert not check_btrfs(tmp_path).needs_action


@follows_advice("callfs.jobs.health.arrays", "run mdadm", "run zpool status")
@pytest.mark.parametrize(
    ("mount", "name", "bad", "good"),
    [
        ("xfs /dev/md0", "sys/dev/block/9:0/md/degraded", 1, 0),
        ("zfs tank", "proc/spl/kstat/zfs/tank/state", "DEGRADED", "ONLINE"),
    ],
)
def test_a_disk_is_replaced(tmp_path, mount, name, bad, good):
    build(tmp_path, {"proc/self/mountinfo": f"1 0 9:0 / / rw - {mount} rw", "sys/dev/block/9:0/md/level": "raid1"})
    for state in (bad, good):
        build(tmp_path, {name: state})
        assert ("replace the failed disk" in steps(check_arrays([Path("/data")], tmp_path))) == (state == bad)
