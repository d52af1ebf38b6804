"""
The program that tries the system calls and files for which a node has a fallback. The server never imports it.

As a child of the daemon, it has the daemon's sandbox. Each probe runs in a process of its own, because a filter may
kill the caller. A probe that fails prints its name, a tab, and the name of the error or another reason.
"""

import ctypes
import errno
import os
import resource
import signal
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial

from callfs.fs.thumbnails.sandbox import SandboxUnavailable, confine

_SYS_OPENAT2, _AT_FDCWD, _RESOLVE_CACHED, _RWF_NOWAIT = 437, -100, 0x20, 8
_NO_FILE = -1
"""A call with this descriptor changes nothing. ``EBADF`` shows that it has passed the filter."""

_libc = ctypes.CDLL(None, use_errno=True)


def _call(name: str, *arguments: int) -> None:
    if getattr(_libc, name)(*map(ctypes.c_long, arguments)) < 0 and (code := ctypes.get_errno()) != errno.EBADF:
        raise OSError(code, os.strerror(code))


def _open_cached() -> None:
    path, how = ctypes.create_string_buffer(b"/"), (ctypes.c_uint64 * 3)(os.O_PATH, 0, _RESOLVE_CACHED)
    with suppress(BlockingIOError):  # the call works, but this file system had to check its cache
        _call("syscall", _SYS_OPENAT2, _AT_FDCWD, ctypes.addressof(path), ctypes.addressof(how), ctypes.sizeof(how))


def _raise_oom_score() -> None:
    with open("/proc/self/oom_score_adj", "wb") as score:
        score.write(b"1000")


_PROBES: dict[str, Callable[[], object]] = {
    "openat2": _open_cached,
    "preadv2": partial(_call, "preadv64v2", _NO_FILE, 0, 0, 0, _RWF_NOWAIT),
    "mincore": partial(_call, "mincore", 0, 0, 0),
    "fallocate": partial(_call, "fallocate64", _NO_FILE, 0, 0, 1),
    "sync_file_range": partial(_call, "sync_file_range", _NO_FILE, 0, 0, 0),
    "syncfs": partial(_call, "syncfs", _NO_FILE),
    "meminfo": partial(os.open, "/proc/meminfo", os.O_RDONLY),
    "copy_file_range": partial(_call, "copy_file_range", _NO_FILE, 0, _NO_FILE, 0, 0, 0),
    "setpriority": partial(os.setpriority, os.PRIO_PROCESS, 0, 19),
    "sched_setscheduler": partial(os.sched_setscheduler, 0, os.SCHED_IDLE, os.sched_param(0)),
    "oom_score_adj": _raise_oom_score,
    "seccomp": confine,
}


def _run(name: str) -> None:
    try:
        _PROBES[name]()
    except OSError as error:
        _report(name, errno.errorcode[error.errno or errno.EIO])
    except SandboxUnavailable as error:
        _report(name, str(error))


def _report(name: str, reason: str) -> None:
    os.write(1, f"{name}\t{reason}\n".encode())


def main(names: Iterable[str]) -> None:
    """Run some probes."""
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    for name in names:
        if (child := os.fork()) == 0:
            _run(name)
            os._exit(0)
        if (status := os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])) > 0:
            raise SystemExit(status)
        if status < 0:
            _report(name, signal.Signals(-status).name)
