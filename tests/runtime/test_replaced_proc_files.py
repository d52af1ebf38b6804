"""The limits of a container that only the files of lxcfs show."""

import pytest

from callfs.runtime.cores import usable_cores
from callfs.runtime.memory import memory_limit, usable_memory

MIB = 1 << 20


def test_the_memory_in_meminfo_is_the_machines(tmp_path):
    (tmp_path / "meminfo").write_text("MemTotal:         524288 kB\nMemFree:          400000 kB\n")
    assert (memory_limit(tmp_path / "self"), usable_memory(tmp_path / "self")) == (512 * MIB, 384 * MIB)


def test_the_cores_in_cpuinfo_are_a_limit(tmp_path):
    (tmp_path / "cpuinfo").write_text("processor\t: 0\nmodel name\t: a processor\n\n")
    assert usable_cores(tmp_path / "self") == 1


@pytest.mark.parametrize("text", ["", "MemTotal: 0 kB\n", "MemTotal: much\n", f"MemTotal: {1 << 50} kB\n"])
def test_other_content_is_ignored(tmp_path, text):
    expected = memory_limit(tmp_path / "self"), usable_cores(tmp_path / "self")
    for name in ("meminfo", "cpuinfo"):
        (tmp_path / name).write_text(text)
    assert (memory_limit(tmp_path / "self"), usable_cores(tmp_path / "self")) == expected
