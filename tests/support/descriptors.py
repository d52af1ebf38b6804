"""Detects file descriptor leaks in the test process."""

import os
from contextlib import suppress


def open_descriptors():
    """
    Return the open descriptors as a set of ``(number, device, inode)``.

    Check for leaks with ``open_descriptors() <= before``. Comparing counts is unreliable, because the garbage
    collector can close a descriptor left by an earlier test at any time.
    """
    found = set()
    for number in map(int, os.listdir("/proc/self/fd")):
        # The listing includes its own descriptor, which is closed by now.
        with suppress(OSError):
            status = os.fstat(number)
            found.add((number, status.st_dev, status.st_ino))
    return found
