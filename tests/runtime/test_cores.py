"""How many cores this process may use."""

import os
from pathlib import Path

import pytest

from callfs.runtime.cores import usable_cores

ALL = len(os.sched_getaffinity(0))
IN_VERSION_2 = "0::/system.slice/callfs.service"
IN_VERSION_1 = "9:cpuset:/\n4:cpu,cpuacct:/docker/abc\n0::/"


@pytest.mark.parametrize(
    ("groups", "root", "files", "cores"),
    [
        (IN_VERSION_2, "/", {}, ALL),
        (IN_VERSION_2, "/", {"system.slice/callfs.service/cpu.max": "max 100000"}, ALL),
        (IN_VERSION_2, "/", {"system.slice/callfs.service/cpu.max": "199999 100000"}, 1),
        (IN_VERSION_2, "/", {"system.slice/callfs.service/cpu.max": "20000 100000"}, 1),
        (IN_VERSION_2, "/", {"system.slice/cpu.max": "100000 100000"}, 1),
        ("0::/", "/", {"cpu.max": "100000 100000"}, 1),
        ("0::/../other", "/", {"cpu.max": "100000 100000"}, 1),
        ("0::/docker/abc", "/docker/abc", {"cpu.max": "100000 100000"}, 1),
        (IN_VERSION_1, "/", {"docker/abc/cpu.cfs_quota_us": "-1", "docker/abc/cpu.cfs_period_us": "100000"}, ALL),
        (IN_VERSION_1, "/", {"docker/cpu.cfs_quota_us": "50000", "docker/cpu.cfs_period_us": "50000"}, 1),
        (IN_VERSION_1, "/docker/abc", {"cpu.cfs_quota_us": "50000", "cpu.cfs_period_us": "50000"}, 1),
        (IN_VERSION_2, "/", {"system.slice/cpu.max": "something new"}, ALL),
    ],
)
def test_limits(tmp_path: Path, groups: str, root: str, files: dict[str, str], cores: int) -> None:
    """Whole cores within the limit of each group that the process is in, directly or not; at least one."""
    version = 1 if groups == IN_VERSION_1 else 2
    place = tmp_path / "groups"
    for name, text in files.items():
        file = place / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(f"{text}\n")
    (tmp_path / "cgroup").write_text(f"{groups}\n")
    kind, options = ("cgroup", "rw,cpu,cpuacct") if version == 1 else ("cgroup2", "rw,nsdelegate")
    lines = [
        "22 1 0:21 / /proc rw shared:5 - proc proc rw",
        f"33 32 0:30 {root} {place} rw - {kind} cgroup {options}",
    ]
    (tmp_path / "mountinfo").write_bytes(
        "\n".join(lines).encode() + b"\n50 1 8:1 / /B\xfccher rw - ext4 /dev/sdb rw\n"
    )
    assert usable_cores(tmp_path) == cores


def test_without_control_groups(tmp_path: Path) -> None:
    """Where nothing tells of limits there are none."""
    assert usable_cores(tmp_path) == ALL
