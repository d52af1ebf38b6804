"""Creates memory that the processes of a node share."""

from __future__ import annotations

import os

_MEMORY_DIRECTORY = "/dev/shm"  # noqa: S108  # nosec B108  # files in it are created by tempfile


def shared_memory(name: str, size_bytes: int) -> int:
    """
    Create an anonymous file of zeros to be mapped, and return a close-on-exec descriptor for it.

    :param name: a label that appears in ``/proc``.
    """
    try:
        descriptor = os.memfd_create(name, os.MFD_CLOEXEC)
    except (AttributeError, OSError):
        import tempfile  # an idle fork server imports this module

        # Builds for old C libraries, such as conda-forge's, lack the function, and a sandbox may forbid the call.
        directory = _MEMORY_DIRECTORY if os.access(_MEMORY_DIRECTORY, os.W_OK) else None
        with tempfile.TemporaryFile(prefix=name, dir=directory) as file:
            # Allocate the space now. Touching a sparse mapping on a full file system raises SIGBUS.
            file.write(bytes(size_bytes))
            file.flush()
            return os.dup(file.fileno())
    os.ftruncate(descriptor, size_bytes)
    return descriptor
