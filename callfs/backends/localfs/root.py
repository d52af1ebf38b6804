"""Locks a data directory for one daemon, and stores its identity."""

import contextlib
import errno
import fcntl
import os
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import NoReturn

from msgspec.structs import replace

from callfs.backends.localfs.identity import (
    ENCRYPTED_VERSION,
    VERSION,
    Identity,
    UnreadableIdentity,
    format_identity,
    parse_identity,
)
from callfs.encryption.keys import Fingerprints
from callfs.errors import StartupError
from callfs.ids import new_store_id
from callfs.runtime.copy_on_write import btrfs_of, set_copy_on_write
from callfs.runtime.disk_space import describe_free_space, is_disk_full_error
from callfs.runtime.durable_files import make_directory, replace_durably, sync_directory
from callfs.runtime.file_status import exists, is_directory, lexists, matching
from callfs.runtime.mounts import is_sandboxed

_LOCK_FLAGS = os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW


class RootUnusable(StartupError):
    """The data directory cannot be used."""


class RootInUse(RootUnusable):
    """Another process has locked the data directory."""


class DataDirectory:
    """
    The directory in which a node stores its blobs, with its lock and identity.

    The methods block briefly and are meant for startup and shutdown.

    :param path: the directory, which is created if it is missing. Its parent must exist.
    :param token_bytes: the source of randomness for a new identity.
    :ivar adoption_marker: a file that permits the daemon to use this empty directory in place of a lost one.
    """

    def __init__(self, path: Path, token_bytes: Callable[[int], bytes]) -> None:
        self.path = path
        self.adoption_marker = path / "adopt"
        self._token_bytes = token_bytes
        self._lock_fd: int | None = None

    def lock(self) -> None:
        """
        Create the directory if necessary, and lock it until :meth:`unlock` is called or the process exits.

        A previously used directory can be locked even on a full or read-only disk, so that its content stays
        readable.

        :raises RootInUse: another process holds the lock. The message includes its PID.
        :raises RootUnusable: the path is not a directory, permission is denied, or the parent is missing.
        """
        try:
            self._create()
            self._lock()
        except OSError as error:
            self._raise_unusable(error)
        if btrfs_of(self.path):
            with contextlib.suppress(OSError):
                self._enable_copy_on_write()

    def _enable_copy_on_write(self) -> None:
        """Keep content from inheriting no-COW from a database in this directory. It needs checksums and clones."""
        for name in ("staging", "uploads", "blobs", "sums"):
            if make_directory(str(self.path / name)):
                sync_directory(str(self.path))
            for directory in (self.path / name, *matching(self.path / name, "??")):
                set_copy_on_write(directory, True)

    def unlock(self) -> None:
        """
        Release the lock. The lock file stays, because unlinking it would let two processes lock different files.
        """
        if self._lock_fd is not None:
            os.close(self._lock_fd)
            self._lock_fd = None

    def identity(self) -> Identity | None:
        """
        Return the directory's identity, or ``None`` if it has none. The lock is not required.

        :raises RootUnusable: the identity file cannot be read or parsed.
        """
        path = self.path / "identity.json"
        try:
            return parse_identity(path.read_bytes())
        except FileNotFoundError:
            return None
        except UnreadableIdentity as error:
            raise RootUnusable(f"{path} {error}.") from error
        except OSError as error:
            self._raise_unusable(error)

    def adopt(
        self, store_id: str, root_id: str | None = None, fingerprints: Mapping[int, str] | None = None
    ) -> Identity:
        """
        Durably mark the directory as belonging to a metadata store.

        :param root_id: the existing directory ID to keep, or ``None`` to generate a new one.
        :param fingerprints: the keys that the directory's blobs may be encrypted with.
        :raises RootUnusable: the identity file cannot be written.
        """
        assert self._lock_fd is not None, "lock the directory first"
        root_id = root_id or new_store_id(self._token_bytes)
        return self._write(
            Identity(store_id=store_id, root_id=root_id, version=VERSION).with_keys(fingerprints or {})
        )

    def fingerprints(self) -> Fingerprints:
        """Return the keys that the blobs may be encrypted with."""
        return {} if (identity := self.identity()) is None else identity.fingerprints

    def mark_encrypted(self, fingerprints: Mapping[int, str]) -> None:
        """
        Durably add fingerprints to the identity, and mark the directory as encrypted.

        :raises RootUnusable: the identity file cannot be read or written.
        """
        if (old := self.identity()) is None:
            raise RootUnusable(f"The data directory {self.path} has no identity.json. Check that it is mounted.")
        new = replace(old, version=ENCRYPTED_VERSION, fingerprints={**fingerprints, **old.fingerprints})
        if new != old:
            self._write(new)

    def _write(self, identity: Identity) -> Identity:
        try:
            replace_durably(self.path / "identity.json", format_identity(identity))
        except OSError as error:
            self._raise_unusable(error)
        return identity

    def has_blobs(self) -> bool:
        """
        Return whether the directory contains any committed or quarantined blobs.

        :raises RootUnusable: the directory cannot be read.
        """
        try:
            shards = [self.path / "aside", *_entries(self.path / "blobs")]
            return any(not is_directory(shard) or _entries(shard) for shard in shards if lexists(shard))
        except OSError as error:
            self._raise_unusable(error)

    def _create(self) -> None:
        path = str(self.path)
        if make_directory(path):
            # Do not inherit the setting of a database's directory, which turns off btrfs checksums.
            set_copy_on_write(self.path, True)
            sync_directory(os.path.dirname(os.path.abspath(path)))
        if not is_directory(path):
            raise NotADirectoryError(errno.ENOTDIR, os.strerror(errno.ENOTDIR), path)

    def _lock(self) -> None:
        if self._lock_fd is not None:
            return
        fd = self._open_lock()
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
            _write_pid(fd)
        except BlockingIOError as error:
            holder = os.pread(fd, 32, 0).decode("ascii", "replace").strip() or "unknown"
            os.close(fd)
            raise RootInUse(
                f"The data directory {self.path} is in use by another CallFS process (pid {holder}). Stop it "
                "first, or give this process its own data directory."
            ) from error
        except OSError:
            os.close(fd)
            raise
        self._lock_fd = fd

    def _open_lock(self) -> int:
        path = self.path / "lock"
        try:
            return os.open(path, _LOCK_FLAGS, 0o600)
        except OSError as error:
            if error.errno != errno.EROFS or not exists(path):
                raise
            return os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NOFOLLOW)

    def _raise_unusable(self, error: OSError) -> NoReturn:
        raise RootUnusable(_explain(self.path, error)) from error


def _write_pid(fd: int) -> None:
    """
    Write this process's PID to the lock file if possible. It is needed only for another process's error message.
    """
    text = b"%d\n" % os.getpid()
    with contextlib.suppress(OSError):
        # Overwrite in place. If the file were truncated first, a full disk might not allocate its block again.
        written = os.pwrite(fd, text, 0)
        os.ftruncate(fd, written)


def _entries(directory: Path) -> list[Path]:
    """Return the entries of a directory, or an empty list if it is missing."""
    try:
        return list(directory.iterdir())
    except FileNotFoundError:
        return []


def _explain(path: Path, error: OSError) -> str:
    """Return a message that explains ``error`` to the operator."""
    if error.errno == errno.ENOENT:
        return (
            f"The data directory {path} can't be created: its parent {path.parent} does not exist. Create it first."
        )
    if error.errno == errno.ENOTDIR:
        return f"The data directory {path} is not a directory. Set backend.localfs_root_path to a directory."
    if error.errno in (errno.EACCES, errno.EPERM):
        return (
            f"No permission to use the data directory {path} ({error.filename}). It must belong to the daemon's "
            "user."
        )
    if error.errno == errno.EROFS and is_sandboxed(path):
        return (
            f"The data directory {path} is read-only in this process's sandbox. Run 'callfs setup', or add it to "
            "the unit's ReadWritePaths. In a container, mount it for writing."
        )
    if error.errno == errno.EROFS:
        return f"The data directory {path} is on a read-only file system. Remount it for writing."
    if is_disk_full_error(error):
        return (
            f"The data directory {path} can't be used: its disk is full, {describe_free_space(path.parent)}. Free "
            "up some space."
        )
    return f"The data directory {path} can't be used: {error.strerror} ({error.filename})."
