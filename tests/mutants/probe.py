"""
The switches of the mutants. The instrumented copy imports this module as ``_mutant_probe``.

A worker shares one memory-mapped file with all its descendants, so a switch also affects daemons that are already
running. The file has two bytes per mutant: its switch, and a flag that the mutant affects the current test.
"""

import contextlib
import ctypes
import errno
import ipaddress
import mmap
import os
import socket
import threading

VARIABLE = "MUTANT_SWITCHES"
CAPACITY = 8192


def _map():
    try:
        descriptor = os.open(os.environ[VARIABLE], os.O_RDWR)
    except KeyError, OSError:  # a process with another environment or user runs the original code
        return bytearray(2 * CAPACITY)
    # The mmap module would keep a descriptor open, and some tests count descriptors.
    call = ctypes.CDLL(None).mmap
    call.restype, call.argtypes = ctypes.c_void_p, [ctypes.c_long] * 6
    address = call(0, 2 * CAPACITY, mmap.PROT_READ | mmap.PROT_WRITE, mmap.MAP_SHARED, descriptor, 0)
    os.close(descriptor)
    return (ctypes.c_ubyte * (2 * CAPACITY)).from_address(address)


_state = _map()
_patching = threading.RLock()


def condition(number, value, forced):
    """Return the value of a condition, or the forced one if the mutant is on."""
    return forced if bool(value) != forced and expression(number) else value


def expression(number):
    """Record that a mutant affects the test, and return whether it is on."""
    _state[CAPACITY + number] = 1
    return _state[number]


@contextlib.contextmanager
def check(number):
    """Yield whether to skip a check, and record whether it raises."""
    try:
        yield _state[number] and expression(number)
    except Exception:
        expression(number)
        raise


def without_fsync(function):
    """Return a variant of a function in which ``os.fsync`` does nothing."""

    def call(*args, **kwargs):
        with _patching:
            original, os.fsync = os.fsync, lambda descriptor: None
            try:
                return function(*args, **kwargs)
            finally:
                os.fsync = original

    return call


def allow_only_loopback(event, arguments):
    """Refuse DNS lookups and other hosts, which a request could reach once its guard is gone. An audit hook."""
    if event == "socket.getaddrinfo":
        if _address(arguments[0]) is None:
            raise socket.gaierror(socket.EAI_NONAME, "mutants may not resolve names")
    elif event in ("socket.connect", "socket.sendto", "socket.sendmsg") and isinstance(arguments[1], tuple):
        address = _address(arguments[1][0])
        if address is None or not address.is_loopback:
            raise OSError(errno.ENETUNREACH, "mutants may only connect to loopback addresses")


def _address(host):
    name = os.fsdecode(host or "localhost")
    try:
        return ipaddress.ip_address("127.0.0.1" if name == "localhost" else name.removeprefix("::ffff:"))
    except ValueError:
        return None
