"""The shipped units under the real systemd, and the doctor's report of what a sandbox has turned off."""

import json
import os
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from tests.support.advice import follows_advice
from tests.support.images import plain
from tests.support.restic import create_repository
from tests.support.systemd_machine import SystemdMachine
from tests.support.waiting import eventually

pytestmark = [pytest.mark.root, pytest.mark.tools, pytest.mark.timeout(300)]

MIB = 1 << 20
READS = 50
LXC = """
echo lxc > /run/systemd/container
sed 's/^MemTotal:.*/MemTotal: 524288 kB/' /proc/meminfo > /run/meminfo
sed '/^$/q' /proc/cpuinfo > /run/cpuinfo
for name in meminfo cpuinfo; do mount --bind /run/$name /proc/$name; done
"""
"""Shows 512 MiB and one core in the way of lxcfs."""
SETUP = """
echo RESTIC_PASSWORD=secret > /run/offsite.env; mkdir /disk/backup; chown -R callfs: /disk/offsite
echo correct horse battery | callfs setup --yes --host files.example.org --certificate self-signed \\
    --password-file - --backup-dir /disk/backup/callfs --offsite /disk/offsite \\
    --offsite-credentials /run/offsite.env --no-secrets
export BASE=https://files.example.org CURL_CA_BUNDLE=/etc/callfs/self-signed.crt
"""


@pytest.fixture
def machine(tmp_path: Path, needs_root: None) -> Iterator[SystemdMachine]:
    """
    A machine with the service installed and stopped.

    A forbidden system call kills its process here, so that a new one cannot hide behind a fallback.
    """
    with closing(SystemdMachine(tmp_path)) as machine:
        machine.install()
        for unit in ("callfs", "callfs-"):
            machine.edit(unit, "strict", "SystemCallErrorNumber=")
        yield machine


def events(machine: SystemdMachine) -> list[dict[str, Any]]:
    """Return the log of the service's latest run."""
    log = machine.run("journalctl -o cat _SYSTEMD_INVOCATION_ID=$(systemctl show -P InvocationID callfs)")
    return [json.loads(line) for line in log.splitlines()]


def budget(machine: SystemdMachine) -> int:
    ready = eventually(lambda: [each for each in events(machine) if each.get("event") == "ready"])
    return int(ready[0]["memory_bytes"])


def metric(machine: SystemdMachine, name: str) -> float:
    return float(machine.run(f"curl -fsS http://127.0.0.1:9090/metrics | sed -n 's/^{name} //p'"))


def takes_short_path(machine: SystemdMachine) -> bool:
    """Read ``/small`` many times, and return whether the short path has answered as many reads."""
    before = metric(machine, "callfs_http_short_reads_total")
    with closing(machine.client()) as client:
        assert {len(client.content("/small")) for _ in range(READS)} == {100 * 1024}
    return metric(machine, "callfs_http_short_reads_total") - before >= READS


def store(machine: SystemdMachine) -> None:
    with closing(machine.client()) as client:
        for path, content in {"/small": os.urandom(100 * 1024), "/d/large": os.urandom(9 * MIB)}.items():
            client.stored(path, content)


def fallbacks(machine: SystemdMachine) -> dict[str, str]:
    """Return the doctor's text for each fallback, by its name. The status must have the same ones."""

    def select(findings: list[dict[str, Any]]) -> dict[str, str]:
        kinds = ("sandbox", "sandbox_feature", "thumbnail_sandbox", "memory_budget", "library")
        return {
            each["subject_name"] or each["subject_kind"]: each["text"]
            for each in findings
            if each["subject_kind"] in kinds
        }

    found = select(json.loads(machine.run("runuser -u callfs -- callfs doctor --json"))["findings"])
    assert select(json.loads(machine.run("call $BASE/v1/status"))["findings"]).keys() == found.keys()
    return found


def test_a_server_with_workers_thumbnails_and_backups(machine: SystemdMachine) -> None:
    machine.configure({"server": {"workers": 2}})
    create_repository(machine.path("/disk/offsite"), "secret")
    machine.run("systemctl start callfs")
    eventually(lambda: metric(machine, "callfs_workers") == 2, what="two workers")
    store(machine)
    eventually(lambda: takes_short_path(machine), what="reads on the short path")

    with closing(machine.client()) as client:
        assert client.get(client.stored("/picture", plain()), "thumbnail=320").status == 200
    daemon, decoder = machine.run("systemctl show -P MainPID callfs; pgrep -f decoder_main").split()
    filters = [int(machine.run(f"sed -n 's/^Seccomp_filters://p' /proc/{pid}/status")) for pid in (daemon, decoder)]
    assert filters[1] == filters[0] + 1 > 1
    assert machine.run(f"cat /proc/{decoder}/oom_score_adj").strip() == "1000"
    niceness = [int(machine.run(f"cut -d ' ' -f 19 /proc/{pid}/stat")) for pid in (daemon, decoder)]
    assert niceness[1] == min(19, niceness[0] + 10)
    assert [each for each in events(machine) if each["level"] != "info"] == []

    machine.run(SETUP + "systemctl start callfs-backup")
    assert len(list(machine.path("/disk/offsite/snapshots").iterdir())) == 2
    links = machine.run("find /disk/backup -type f -size +8M -printf '%n\\n'").split()
    assert links == ["2", "2"], "the two backups must share their content"
    assert fallbacks(machine) == {}


def test_a_sync_and_the_reports_of_failures(machine: SystemdMachine) -> None:
    machine.run("systemctl start callfs")
    store(machine)
    machine.run("call -T /etc/passwd $BASE/v1/files/d/tiny; install -d -o callfs-sync /disk/copy")
    machine.run("runuser -u callfs-sync -- callfs login $BASE --name main", typed=machine.key)
    machine.edit("callfs-sync@d", "target", "Environment=TARGET=/disk/copy", "ReadWritePaths=/disk/copy")
    machine.run("systemctl start callfs-sync@d")
    machine.wait_for("cmp /etc/passwd /disk/copy/tiny && cmp /disk/copy/large <(call $BASE/v1/files/d/large)")
    assert machine.run("systemctl show -P NRestarts callfs-sync@d").strip() == "0"
    machine.run("systemctl stop callfs-sync@d; systemctl start callfs-backup-failed callfs-failed")


def test_the_limits_of_an_lxc_container(machine: SystemdMachine) -> None:
    machine.run(LXC + "systemctl start callfs")
    assert budget(machine) == 384 * MIB
    assert machine.run("grep -c ^processor /proc/$(systemctl show -P MainPID callfs)/root/proc/cpuinfo") == "1\n"
    assert fallbacks(machine) == {}


def test_a_disk_that_is_not_mounted(machine: SystemdMachine) -> None:
    """The sandbox mounts a writable path on itself, which must not pass for its disk."""
    machine.run("install -d -o callfs /srv/files; echo 'UUID=1 /srv/files ext4 nofail' > /etc/fstab")
    machine.configure({"backend": {"localfs_root_path": "/srv/files"}})
    machine.edit("callfs", "files", "ReadWritePaths=/srv/files", "Restart=no")
    assert machine.attempt("systemctl start callfs")
    machine.wait_for("journalctl -u callfs | grep 'although /etc/fstab lists it'")
    assert "blobs" not in machine.run("ls /srv/files")


@follows_advice(
    "callfs.jobs.health.fallbacks",
    "set RestrictSUIDSGID=no",
    "in the unit's SystemCallFilter",
    "make /proc writable",
    "set ProcSubset=all",
    "keep ProtectSystem=strict",
    "add BindReadOnlyPaths=",
)
def test_the_doctors_advice_ends_each_fallback(machine: SystemdMachine) -> None:
    calls = "preadv2 mincore fallocate sync_file_range syncfs copy_file_range setpriority sched_setscheduler"
    machine.edit("callfs", "old", "RestrictSUIDSGID=yes", "BindReadOnlyPaths=")  # the unit of version 0.7.0
    harmful = (f"SystemCallFilter=~{calls}", "ReadOnlyPaths=/proc", "ProcSubset=pid", "ProtectSystem=no")
    machine.edit("callfs", "strict", *harmful)
    machine.run(LXC + "systemctl start callfs")
    store(machine)
    assert not takes_short_path(machine)
    assert budget(machine) > 384 * MIB
    found = fallbacks(machine)
    assert found.keys() == {"openat2", "memory_budget", "meminfo", "sandbox", "oom_score_adj", *calls.split()}

    advice = {
        "openat2": "RestrictSUIDSGID=no",
        "memory_budget": "BindReadOnlyPaths=-/proc/meminfo -/proc/cpuinfo",
        "meminfo": "ProcSubset=all",
        "sandbox": "ProtectSystem=strict",
    }
    assert all(setting in found[name] for name, setting in advice.items())
    assert all(f"allow {name} in the unit's SystemCallFilter" in found[name] for name in calls.split())
    assert "make /proc writable" in found["oom_score_adj"]
    machine.edit("callfs", "undo", *advice.values(), f"SystemCallFilter={calls}", "ReadOnlyPaths=")
    machine.run("systemctl restart callfs")
    assert fallbacks(machine) == {}
    assert budget(machine) == 384 * MIB
    eventually(lambda: takes_short_path(machine), what="reads on the short path")
