"""The requests and system calls of each operation. Any thread may perform one, so they do not use the state."""

import errno
from typing import NamedTuple

from callfs.cli.files.transfer_pool import MIN_LARGE_BYTES
from callfs.cli.output import size_text
from callfs.cli.two_way.disk import INCOMING, STAGED, Disk
from callfs.cli.two_way.journal import staging_name
from callfs.cli.two_way.planning.litter import is_litter
from callfs.cli.two_way.planning.values import DIRECTORY, UNMEASURED, Action, LocalEntry, Operation
from callfs.cli.two_way.server import Server
from callfs.client import ContentChanged, Moved
from callfs.client.bodies import Progress
from callfs.client.readers import PRIVATE

KEEPS_CHANGING = "it keeps changing; the next pass tries again"


class Premises(NamedTuple):
    """
    The facts that an operation was planned with.

    :ivar scanned: the local entry that it reads, moves or replaces.
    :ivar private_above: the nearest private directory on the server. If that has moved, a write would create it
        again as a shared one.
    """

    scanned: LocalEntry
    private_above: str | None


class Actions:
    """The two sides of a sync, as the targets of operations."""

    def __init__(self, disk: Disk, server: Server, progress: Progress) -> None:
        self._disk = disk
        self._server = server
        self._progress = progress

    def perform(self, operation: Operation, premises: Premises) -> Operation | Moved:
        """Perform an operation, and return it with what has become known, or the result of a move on the server."""
        if operation.action.is_remote:
            return self._change_remote(operation, premises)
        return self._change_local(operation, premises.scanned)

    def _change_remote(self, operation: Operation, premises: Premises) -> Operation | Moved:
        server, action, if_private = self._server, operation.action, premises.private_above
        if action is Action.UPLOAD:
            self._check_unchanged(operation.path, premises.scanned)
            source = self._disk.locate(operation.path)
            return operation._replace(result=server.upload(operation, source, if_private, self._progress))
        if action is Action.MKDIR_REMOTE:
            server.mkdir(operation.path, operation.readers, if_private)
        elif action is Action.DELETE_REMOTE:
            server.remove(operation)
        else:
            return server.move(operation, if_private)
        return operation

    def _change_local(self, operation: Operation, scanned: LocalEntry) -> Operation:
        disk, action, path = self._disk, operation.action, operation.path
        if action is Action.MEASURE:
            return operation._replace(new=self._server.measure(operation, self._progress))
        if action is Action.DOWNLOAD:
            operation = self._download(operation, scanned)
        elif action is Action.MKDIR_LOCAL:
            disk.mkdir(path, is_private=operation.readers == PRIVATE)
        elif operation.source:
            self._check_unchanged(operation.source, scanned)
            disk.move(operation.source, path)
        elif operation.old == DIRECTORY:
            disk.rmdir(path)
        else:
            self._check_replaceable(path, scanned)
            disk.move(path, f"{STAGED}/{staging_name(path)}")
        return operation._replace(is_done=True)

    def _download(self, operation: Operation, scanned: LocalEntry) -> Operation:
        disk, path = self._disk, operation.path
        incoming, staged = f"{INCOMING}/{staging_name(path)}", f"{STAGED}/{staging_name(path)}"
        if operation.old:
            self._check_replaceable(path, scanned)
        elif disk.status(path) is not None:  # this also fails for a name that the disk refuses
            raise ContentChanged(KEEPS_CHANGING)
        if operation.size >= MIN_LARGE_BYTES:
            self._check_room(operation)
        is_private = operation.readers == PRIVATE and disk.uses_modes
        self._server.download(operation, disk.locate(incoming), self._progress, is_private=is_private)
        if operation.new == UNMEASURED:
            operation = operation._replace(new=disk.digest(incoming))
        disk.seal(incoming, path if operation.old else None, is_private=is_private)
        if operation.old:
            self._check_replaceable(path, scanned)
            disk.move(incoming, staged)  # whatever has that name is complete
            disk.exchange(staged, path)
        else:
            disk.move(incoming, path)
        return operation

    def _check_room(self, operation: Operation) -> None:
        """Refuse a download that cannot fit. Each attempt would fill the disk, and truncate the user's saves."""
        parts = self._disk.list(INCOMING)[1]
        name, room = staging_name(operation.path), self._disk.space()[0]
        room += sum(entry.size for key, entry in parts.items() if name in key and isinstance(entry, LocalEntry))
        if operation.size > room:
            raise OSError(errno.ENOSPC, f"No space left on device for its {size_text(operation.size)}")

    def _check_unchanged(self, path: str, scanned: LocalEntry) -> None:
        found = self._disk.status(path)
        if found is None:
            raise ContentChanged(KEEPS_CHANGING)
        if found.digest == DIRECTORY:
            found = found._replace(size=0, mtime=0)
        elif is_litter(path):  # no scan records it
            return
        if (found.inode, found.size, found.mtime) != (scanned.inode, scanned.size, scanned.mtime):
            raise ContentChanged(KEEPS_CHANGING)

    def _check_replaceable(self, path: str, scanned: LocalEntry) -> None:
        self._check_unchanged(path, scanned)
        if self._disk.is_being_written(path):
            raise BlockingIOError("a program has it open for writing; the server's change waits until it is closed")
