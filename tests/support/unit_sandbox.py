"""
Runs a command with the system calls that a systemd unit leaves it, without systemd: for tests of that unit.

``python -m tests.support.unit_sandbox UNIT COMMAND...``
"""

import ctypes
import errno
import functools
import os
import re
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path

_ALLOW, _REFUSE = 0x7FFF0000, 0x00050000 | errno.EPERM


def settings(unit: Path, name: str) -> list[str]:
    """The values of a setting, which may be given several times."""
    lines = [line.partition("=") for line in unit.read_text().splitlines()]
    return [value for given, _, value in lines if given == name]


def system_calls(filters: Iterable[str]) -> set[str]:
    """The names that the lines of ``SystemCallFilter=`` allow."""
    allowed: set[str] = set()
    for line in filters:
        named = set().union(*(_members(name) for name in line.removeprefix("~").split()))
        allowed = allowed - named if line.startswith("~") else allowed | named
    return allowed


@functools.cache
def _groups() -> dict[str, str]:
    """Return the lines of each group of system calls."""
    said = subprocess.run(["systemd-analyze", "syscall-filter"], check=True, capture_output=True, text=True)
    return dict(re.findall(r"^(@\S+)\n((?: .*\n)+)", said.stdout, re.MULTILINE))


def _members(name: str) -> set[str]:
    if not name.startswith("@"):
        return {name}
    listed = [line.strip() for line in _groups()[name].splitlines()]
    return set().union(*(_members(each) for each in listed if each and not each.startswith("#")))


def restrict(unit: Path) -> None:
    """Give this process, and what it executes, no more system calls than the unit allows."""
    # What systemd always allows is in @default; execve is what it does last itself.
    allowed = system_calls(settings(unit, "SystemCallFilter")) | _members("@default") | {"execve"}
    library = ctypes.CDLL("libseccomp.so.2")
    library.seccomp_init.restype = ctypes.c_void_p
    context = ctypes.c_void_p(library.seccomp_init(_REFUSE))
    for name in allowed:
        number = library.seccomp_syscall_resolve_name(name.encode())
        if number < 0:
            continue
        if library.seccomp_rule_add_array(context, _ALLOW, number, 0, None):
            raise OSError("the filter can't be made")
    if library.seccomp_load(context):
        raise OSError("the filter can't be loaded")


if __name__ == "__main__":
    restrict(Path(sys.argv[1]))
    os.execvp(sys.argv[2], sys.argv[2:])
