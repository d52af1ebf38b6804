"""
The system call filter (seccomp) of a decoder process.

The process may compute, start threads, and use the descriptors that it already has. Every other system call fails,
so it cannot reach a file, the network or another process. Landlock would still allow ``chmod``, and on older
kernels also ``truncate`` and signals.
"""

import ctypes
import errno
import os
from contextlib import suppress

_ALLOWED = (
    *("read", "write"),
    *("brk", "madvise", "mmap", "mmap2", "mprotect", "mremap", "munmap"),
    *("futex", "futex_time64", "rseq", "sched_getaffinity", "sched_yield", "set_robust_list"),
    *("clock_gettime", "clock_gettime64", "clock_nanosleep", "gettimeofday", "setitimer"),
    *("restart_syscall", "rt_sigaction", "rt_sigprocmask", "rt_sigreturn", "sigreturn"),
    *("exit", "exit_group", "getpid", "getrandom", "gettid"),
)

# From seccomp.h and sched.h
_ACT_ALLOW, _ACT_ERRNO = 0x7FFF0000, 0x00050000
_CMP_EQ, _CMP_MASKED_EQ = 4, 7
_CLONE_THREAD = 0x00010000

# The library is loaded now, because the process can no longer open files when it applies the filter.
_library: ctypes.CDLL | None = None
with suppress(OSError):
    _library = ctypes.CDLL("libseccomp.so.2")


class _Comparison(ctypes.Structure):
    """A condition on an argument of a system call: ``struct scmp_arg_cmp``."""

    _fields_ = (
        ("arg", ctypes.c_uint),
        ("op", ctypes.c_int),
        ("datum_a", ctypes.c_uint64),
        ("datum_b", ctypes.c_uint64),
    )


class SandboxUnavailable(Exception):
    """This system cannot filter system calls."""


def confine() -> None:
    """
    Apply the filter for good. The process must have only one thread, because other threads would stay unconfined.

    :raises SandboxUnavailable: the process remains unconfined.
    """
    if (library := _library) is None:
        raise SandboxUnavailable("libseccomp is not installed")
    library.seccomp_init.restype = ctypes.c_void_p
    context = ctypes.c_void_p(library.seccomp_init(_ACT_ERRNO | errno.EPERM))

    def add_rule(action: int, name: str, *conditions: _Comparison) -> None:
        number = library.seccomp_syscall_resolve_name(name.encode())
        if number < 0:
            return  # the call does not exist on this architecture
        array = (_Comparison * len(conditions))(*conditions)
        if library.seccomp_rule_add_array(context, action, number, len(array), array):
            raise SandboxUnavailable(f"libseccomp refused the rule for {name}")

    for name in _ALLOWED:
        add_rule(_ACT_ALLOW, name)
    add_rule(_ACT_ALLOW, "tgkill", _Comparison(0, _CMP_EQ, os.getpid()))  # for abort()
    add_rule(_ACT_ALLOW, "clone", _Comparison(0, _CMP_MASKED_EQ, _CLONE_THREAD, _CLONE_THREAD))
    # A filter cannot read the flags of clone3. After this error, the C library falls back to clone.
    add_rule(_ACT_ERRNO | errno.ENOSYS, "clone3")
    if library.seccomp_load(context):
        raise SandboxUnavailable("the kernel refused the seccomp filter")
