"""The guide on several disks, and failing disks, with real file systems."""

import os
import secrets
import shutil
import sys
from contextlib import closing
from types import SimpleNamespace

import pytest

from callfs.backends.localfs.root import DataDirectory
from callfs.jobs.health.machine import check_copy_on_write
from callfs.runtime.copy_on_write import has_no_cow
from tests.acceptance.importing.conftest import importing
from tests.acceptance.test_backup import command
from tests.acceptance.test_status import alarms, finding, get, wait_for
from tests.support.advice import follows_advice
from tests.support.daemon import Daemon
from tests.support.disk_calls import DiskCalls
from tests.support.loop_disks import loop_disks
from tests.support.manual import block

pytestmark = [pytest.mark.root, pytest.mark.timeout(180)]
TO_MIRROR = "btrfs balance start -dconvert=raid1 -mconvert=raid1"
FILES = {f"/{size}": os.urandom(size) for size in (100, 10_000, 100_000, 1_000_000)}


@pytest.fixture
def disks(tmp_path):
    with loop_disks(tmp_path) as made:
        yield made


@pytest.fixture
def daemon(disks):
    with closing(Daemon(disks.folder, {"server": {"workers": 1}}, wrapper=disks.forking_wrapper)) as made:
        yield made


def start_on(disks, daemon):
    daemon.write_config(disks.settings())
    daemon.start()


def test_a_mirror_survives_the_absence_of_one_disk_and_the_loss_of_the_other(disks, daemon):
    disks.create("mkfs.btrfs -d raid1 -m raid1", "a", "b")
    start_on(disks, daemon)
    finding(findings := wait_for(daemon, "no_redundancy"), "ok", "btrfs_array")
    assert "btrfs_database_cow" not in [each["code"] for each in findings]
    daemon.terminate()

    disks.mount("a", options="degraded")
    daemon.start()
    for path, content in FILES.items():
        daemon.client().stored(path, content)
    assert wait_for(daemon, "at_risk")[0]["code"] == "array_degraded"
    assert "array" in alarms(daemon)
    for line in ("status", "doctor", "redundancy status --wait 600"):
        done = command(daemon, *line.split())
        assert (done.returncode, "1 of 2 devices missing" in done.stdout) == (1, True), done.stdout
    daemon.terminate()

    disks.mount("a", "b")
    disks.run(block("disks", "btrfs scrub").replace("/srv/files", str(disks.point)))
    assert "array" not in alarms(daemon.start())
    daemon.terminate()
    disks.mount("b", options="degraded")
    daemon.start()
    assert {path: daemon.client().content(path) for path in FILES} == FILES


def test_one_device_and_its_conversion_to_a_mirror(disks, daemon):
    disks.create("mkfs.btrfs", "a")
    data = disks.inside / "callfs"
    start_on(disks, daemon)
    (disks.inside / "source").mkdir()
    (disks.inside / "source/video").write_bytes(content := os.urandom(20_000_000))
    disks.run(f"sync -f {disks.point}")
    free = shutil.disk_usage(data).free
    importing(daemon, disks.point / "source", "/d", before=disks.forking_wrapper)
    disks.run(f"sync -f {disks.point}")
    assert free - shutil.disk_usage(data).free < len(content) / 4
    assert [has_no_cow(each) for each in (data / "callfs.sqlite3", *data.glob("blobs/*/*"))] == [True, False]
    assert "btrfs" not in str(get(daemon, "/v1/status")["findings"])

    disks.run(f"btrfs device add {disks.attach('b')} {disks.point}; chattr -C {disks.point}/callfs")
    assert "no_cow" not in alarms(daemon), "a copy would gain nothing without a mirror"
    disks.run(f"{TO_MIRROR} {disks.point}")
    assert "no_cow" in alarms(daemon)
    daemon.terminate()
    remedy = block("disks", "--reflink=never").replace("/srv/files", str(disks.point))
    disks.run(f"(ulimit -c 0; ulimit -f 100; {remedy}) || rm -r {disks.point}/callfs.new")
    assert not data.with_suffix(".old").exists(), "a failed copy replaces nothing"
    disks.run(remedy)
    daemon.start()
    assert "no_cow" not in alarms(daemon)
    assert not any(map(has_no_cow, data.rglob("*")))
    assert daemon.client("carol").content("/d/video") == content


@follows_advice("callfs.jobs.health.machine", "chattr +C", "--reflink=never")
def test_a_data_directory_that_inherited_the_attribute(disks):
    disks.create("mkfs.btrfs", "a")
    data = disks.inside / "data"
    backend = SimpleNamespace(localfs_root_path=data)
    config = SimpleNamespace(metadata_path=disks.inside, raft_metadata=True, backend=backend)
    assert ["chattr +C" in each.next_step for each in check_copy_on_write(config)] == [True]
    disks.run(f"chattr +C {disks.point}")
    assert not list(check_copy_on_write(config))
    disks.run(f"chattr -C {disks.point}")
    disks.run(f"cd {disks.point}; mkdir data; chattr +C data; mkdir -p data/blobs/00; touch data/blobs/00/old")
    root = DataDirectory(data, secrets.token_bytes)
    with DiskCalls(disks.point) as calls:
        root.lock()
    root.unlock()
    assert calls.of("fsync")
    assert not any(has_no_cow(data / name) for name in ("blobs", "blobs/00", "staging", "uploads", "sums"))
    disks.run(f"btrfs device add {disks.attach('b')} {disks.point}; chattr -C {disks.point}/data")
    assert not list(check_copy_on_write(config))
    disks.run(f"{TO_MIRROR} {disks.point}")
    assert [each.alarm for each in check_copy_on_write(config)] == ["no_cow"]
    disks.run(f"cd {disks.point}; cp -a --reflink=never data copy; rm -r data; mv copy data")
    assert not list(check_copy_on_write(config))


@pytest.mark.parametrize("section", ["backend", "metadata_store"])
def test_the_kernel_makes_a_disk_read_only(disks, daemon, section):
    disks.create("mkfs.ext4", "a", options="errors=remount-ro")
    daemon.write_config({section: disks.settings()[section]})
    daemon.start()
    disks.run(f"echo test > /sys/fs/ext4/{os.path.basename(disks.devices['a'])}/trigger_fs_error")
    state = daemon.health().json()["parts"]["backends"]["localfs"]
    assert (state["writable"], "read-only" in state["message"]) == (False, True)


def test_files_that_root_creates_on_btrfs_go_to_the_owner(disks):
    disks.create("mkfs.btrfs", "a")
    os.chown(disks.inside, 1234, 1234)
    script = f"""
from callfs.runtime.file_owner import preserve_ownership
with preserve_ownership(["{disks.point}"]):
    open("{disks.point}/restored", "w").close()
"""
    disks.run(f"{sys.executable} -c '{script}'")
    assert (disks.inside / "restored").stat().st_uid == 1234
