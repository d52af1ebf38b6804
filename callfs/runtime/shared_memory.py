"""Creates memory that the processes of a node share."""

import os

# The files in these directories have random names, and are created exclusively.
_MEMORY_DIRECTORY = "/dev/shm"  # noqa: S108  # nosec B108
_DISK_DIRECTORIES = ("/tmp", "/var/tmp")  # noqa: S108  # nosec B108


def shared_memory(name: str, size_bytes: int) -> int:
    """
    Create an anonymous file of zeros to be mapped, and return a close-on-exec descriptor for it.

    The Python of the binary releases has no ``memfd_create``. ``tempfile`` is avoided too, because its import may
    itself need shared memory for an extension module.

    :param name: a label that appears in ``/proc``.
    """
    candidates = (_MEMORY_DIRECTORY, os.environ.get("TMPDIR", ""), *_DISK_DIRECTORIES)
    directory = next((each for each in candidates if os.access(each, os.W_OK)), os.curdir)
    path = os.path.join(directory, f"{name}-{os.urandom(16).hex()}")
    with open(os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o600), "r+b") as file:
        os.unlink(path)
        # Allocate the space now. Touching a sparse mapping on a full file system raises SIGBUS.
        file.write(bytes(size_bytes))
        file.flush()
        return os.dup(file.fileno())
