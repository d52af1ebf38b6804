"""The SFTP requests of one session, including the extensions of OpenSSH that CallFS supports."""

import math
import struct
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass
from itertools import count

from twisted.internet.defer import CancelledError, Deferred
from twisted.logger import Logger

from callfs import paths
from callfs.errors import (
    AuthenticationFailed,
    BadRequest,
    CallFSError,
    Conflict,
    FileAlreadyExists,
    InternalError,
    PermissionDenied,
    RateLimited,
)
from callfs.fs.failed_replacements import is_rclone
from callfs.fs.handles.context import Entry
from callfs.fs.handles.table import Handle, OpenMode
from callfs.sftp import packets
from callfs.sftp.access_log import AccessLog
from callfs.sftp.packets import END, OK, OWNER_ID, Attributes, Malformed, Reader, Reply, Status, Type
from callfs.sftp.server import Server
from callfs.sftp.sign_in import Login
from callfs.telemetry import tracing, waits
from callfs.telemetry.waits import Waits

MAX_HANDLES = 256

_PAGE_ENTRIES = 100
_MAX_UPLOADED_DIRECTORIES = 256
_OUTAGE_SECONDS = 30.0
"""How long transfers continue without checking their key, after the metadata store was unavailable for that."""
_BLOCK_BYTES = 4096
_UNCHANGED_ID = 2**32 - 1
_UNLIMITED = 2**50
_OPEN_FLAGS = (
    OpenMode.READ,
    OpenMode.WRITE,
    OpenMode.APPEND,
    OpenMode.CREATE,
    OpenMode.TRUNCATE,
    OpenMode.EXCLUSIVE,
)
"""The flags of an open request, from the lowest bit."""
_NO_LINKS = packets.status(Status.OP_UNSUPPORTED, "CallFS has no symbolic or hard links")

_log = Logger()


@dataclass
class _OpenFile:
    """An open file. The waits of all its requests add up, because it has one event."""

    handle: Handle
    opened_seconds: float
    waits: Waits
    bytes_out: int = 0
    read_error: Exception | None = None


@dataclass
class _OpenDirectory:
    path: str
    pages: AsyncIterator[list[Entry]]
    pending: list[tuple[str, Entry]]
    error: CallFSError | None = None


class Requests:
    """
    The handler of one session's requests. It handles one at a time.

    :param client_version: the identification string of the client's SSH implementation.
    :ivar presence: the channel reports the client's input and its end to this.
    """

    def __init__(self, server: Server, login: Login, client_address: str, client_version: bytes) -> None:
        self._server = server
        self._login = login
        self._log = AccessLog(server, login, client_address)
        self._table = server.filesystem.handles.begin(login.principal, server.max_file_bytes, self._on_result)
        self.presence = self._table.state.presence
        self._open: dict[bytes, _OpenFile | _OpenDirectory] = {}
        self._numbers = count()
        self._home: str | None = None
        self._waits = Waits(server.clock.seconds)
        self._subject: str | None = None
        """The first path of the request that is being handled."""
        self._unchecked_until = -math.inf
        self._is_openssh = b"OpenSSH" in client_version
        self._is_rclone = is_rclone(client_version.decode(errors="replace"))
        self._noting_failures: list[Deferred[None]] = []
        self._uploaded_directories: dict[str, tuple[int, bool]] = {}
        """The mode that each recent ``mkdir`` requested, and whether it succeeded. See :meth:`_set_attributes`."""
        server.metrics.sftp_sessions(+1)
        tracing.enter(tracing.Origin(self._log.session_id, login.principal.user))

    @property
    def has_handles(self) -> bool:
        """Whether a file or directory is open."""
        return bool(self._open)

    @property
    def has_files(self) -> bool:
        """Whether a file is open."""
        return any(isinstance(each, _OpenFile) for each in self._open.values())

    @property
    def is_writing(self) -> bool:
        """Whether a file is open for writing."""
        return any(isinstance(each, _OpenFile) and each.handle.is_writable for each in self._open.values())

    @property
    def has_changes(self) -> bool:
        """Whether a file has unpublished changes."""
        return self._table.has_changes

    async def close(self) -> None:
        """End the session, and put its unpublished changes into the trash."""
        self._server.metrics.sftp_sessions(-1)
        for opened in self._open.values():
            if isinstance(opened, _OpenFile):
                opened.waits.enter()
                self._report_read(opened, CancelledError())
        waits.detach()
        await self._server.filesystem.handles.end(self._table)

    async def handle(self, packet: bytes, needs_reply: bool = True) -> bytes:
        """
        Handle a request, and return the reply.

        :raises Malformed: the request cannot be parsed.
        :raises AuthenticationFailed: the user's key is no longer valid.
        """
        request = Reader(packet)
        kind, request_id = request.integer(1), request.integer()
        if (kind == Type.INIT) != (self._home is None):
            raise Malformed("a session must start with exactly one INIT")
        if kind == Type.INIT:
            return await self._initialize(client_version=request_id)
        if not needs_reply and kind in (Type.READ, Type.READDIR):
            return b""
        handler = _EXTENSIONS.get(request.string(), (None,))[0] if kind == Type.EXTENDED else _HANDLERS.get(kind)
        if handler is None:
            return packets.packet(
                request_id, packets.status(Status.OP_UNSUPPORTED, "this request is not supported")
            )
        seconds = self._server.clock.seconds
        started, self._waits, self._subject, self._log.packet_id = seconds(), Waits(seconds), None, request_id
        self._waits.enter()
        try:
            await self._refresh(uses_handle=kind in _ON_HANDLES)
            reply = await handler(self, request)
        except Malformed, AuthenticationFailed:
            raise
        except CallFSError as error:
            reply = packets.failure(error)
        except Exception:
            _log.failure("request {request_id} failed", request_id=self._log.session_id)
            reply = packets.failure(InternalError(f"internal error; the log has it as {self._log.session_id}"))
        while self._noting_failures:
            await self._noting_failures.pop()
        self._log.report_if_slow(Type(kind).name, self._subject, started)
        return packets.packet(request_id, reply)

    async def _refresh(self, uses_handle: bool) -> None:
        """
        Check the key, and adopt its current permissions.

        A request on a handle proceeds during an outage. Refusing a write here would leave a gap in its file, and
        publishing needs the store anyway.
        """
        seconds = self._server.clock.seconds
        if uses_handle and seconds() < self._unchecked_until:
            return
        try:
            await self._login.refresh()
        except Exception as error:
            if isinstance(error, AuthenticationFailed) or not uses_handle:
                raise
            self._unchecked_until = seconds() + _OUTAGE_SECONDS
        self._table.state.principal = self._login.principal
        self._server.authenticator.note_use(self._login.principal)

    async def _initialize(self, client_version: int) -> bytes:
        if client_version < packets.VERSION:
            raise Malformed(f"the client offers version {client_version}, and this server needs {packets.VERSION}")
        self._home = await self._table.start_directory()
        offered = (packets.string(name) + packets.string(version) for name, (_, version) in _EXTENSIONS.items())
        return packets.packet(packets.VERSION, (Type.VERSION, b"".join(offered)))

    def _path(self, request: Reader) -> str:
        path = packets.resolve(request.string(), self._home or paths.ROOT)
        self._subject = self._subject or path
        return path

    # Handles.

    def _check_room(self) -> None:
        if len(self._open) >= MAX_HANDLES:
            raise RateLimited(f"a session can have {MAX_HANDLES} open files and directories; close some first")

    def _register(self, opened: _OpenFile | _OpenDirectory) -> Reply:
        name = b"%d" % next(self._numbers)
        self._open[name] = opened
        return Type.HANDLE, packets.string(name)

    def _opened(self, name: bytes) -> _OpenFile | _OpenDirectory:
        if name not in self._open:
            raise BadRequest("this handle is not open")
        if isinstance(opened := self._open[name], _OpenFile):
            opened.waits.enter()
        self._subject = opened.handle.file.path if isinstance(opened, _OpenFile) else opened.path
        return opened

    def _file(self, request: Reader) -> _OpenFile:
        if not isinstance(opened := self._opened(request.string()), _OpenFile):
            raise BadRequest("this handle is that of a directory")
        return opened

    async def _close(self, request: Reader) -> Reply:
        opened = self._opened(name := request.string())
        del self._open[name]
        if isinstance(opened, _OpenFile):
            self._report_read(opened)
            await self._table.close(opened.handle)
        return OK

    # Files.

    async def _open_file(self, request: Reader) -> Reply:
        path, flags, attributes = self._path(request), request.integer(), request.attributes()
        if flags >> len(_OPEN_FLAGS):
            raise BadRequest("the request has unknown flags, such as text mode; use binary mode")
        mode = OpenMode(sum(flag.value for bit, flag in enumerate(_OPEN_FLAGS) if flags >> bit & 1))
        mode |= OpenMode.WRITE if OpenMode.APPEND in mode else OpenMode(0)
        try:
            _check_supported(attributes)
            self._check_room()
            handle = await self._table.open(path, mode, attributes.mode)
        except CallFSError as error:
            is_change = bool(mode & (OpenMode.WRITE | OpenMode.CREATE))
            self._log.report("WRITE" if is_change else "READ", error, path)
            raise
        return self._register(_OpenFile(handle, self._server.clock.seconds(), self._waits))

    async def _read(self, request: Reader) -> Reply:
        opened, offset, length = self._file(request), request.integer(8), request.integer()
        try:
            data = await opened.handle.read(offset, min(length, packets.MAX_DATA_BYTES))
        except Exception as error:
            opened.read_error = error
            raise
        opened.bytes_out += len(data)
        return (Type.DATA, packets.string(data)) if data or not length else END

    async def _write(self, request: Reader) -> Reply:
        await self._file(request).handle.write(request.integer(8), request.string())
        return OK

    async def _fsync(self, request: Reader) -> Reply:
        if isinstance(opened := self._opened(request.string()), _OpenFile):
            await self._table.publish(opened.handle.file)
        return OK

    def _on_result(self, path: str, size: int, error: Exception | None) -> None:
        self._log.report("WRITE", error, path, bytes_in=size)
        if error is not None and self._is_rclone:
            self._noting_failures.append(
                self._server.filesystem.failed_replacements.note(self._login.principal, path)
            )

    def _report_read(self, opened: _OpenFile, error: Exception | None = None) -> None:
        if opened.bytes_out or not opened.handle.is_writable:
            error = opened.read_error or error
            self._log.report(
                "READ", error, opened.handle.file.path, bytes_out=opened.bytes_out, started=opened.opened_seconds
            )

    # Directories.

    async def _open_directory(self, request: Reader) -> Reply:
        path = self._path(request)
        with self._log.operation("LIST", path):
            self._check_room()
            pages = self._table.list(path, _PAGE_ENTRIES, is_mount=self._is_openssh)
            first, itself = await anext(pages), await self._table.stat(path)
        return self._register(_OpenDirectory(path, pages, [(".", itself), ("..", itself), *_named(first)]))

    async def _read_directory(self, request: Reader) -> Reply:
        if not isinstance(opened := self._opened(request.string()), _OpenDirectory):
            raise BadRequest("this handle is that of a file")
        # sshfs sends several requests at once. After an error, none may report the end of the listing.
        while not opened.pending and opened.error is None:
            opened.error = InternalError(f"the listing of {opened.path} failed")
            try:
                page = await anext(opened.pages, None)
            except CallFSError as error:
                opened.error = error
                raise
            opened.error = None
            if page is None:
                return END
            opened.pending = _named(page)
        if opened.error is not None:
            raise opened.error
        entries, opened.pending = opened.pending, []
        return packets.listing(entries, self._server.now())

    async def _create_directory(self, request: Reader) -> Reply:
        path, given = self._path(request), request.attributes()
        with self._log.operation("MKDIR", path):
            _check_supported(given)
            try:
                await self._table.create_directory(path, given.mode)
            except FileAlreadyExists:
                self._note_upload(path, given.mode, is_new=False)
                raise
        self._note_upload(path, given.mode, is_new=True)
        return OK

    def _note_upload(self, path: str, mode: int | None, is_new: bool) -> None:
        if self._is_openssh and mode is not None:
            self._uploaded_directories[path] = mode, is_new
            if len(self._uploaded_directories) > _MAX_UPLOADED_DIRECTORIES:
                del self._uploaded_directories[next(iter(self._uploaded_directories))]

    async def _remove_directory(self, request: Reader) -> Reply:
        with self._log.operation("RMDIR", path := self._path(request)):
            await self._table.remove_directory(path)
        return OK

    # Names.

    async def _remove(self, request: Reader) -> Reply:
        with self._log.operation("REMOVE", path := self._path(request)):
            if self._is_rclone:
                await self._refuse_cleanup(path)
            await self._table.remove_file(path)
        return OK

    async def _refuse_cleanup(self, path: str) -> None:
        """If a removal is meant for a failed upload, end that upload and keep the file."""
        try:
            await self._server.filesystem.failed_replacements.check_removal(self._login.principal, path)
        except Conflict:
            await self._table.abandon_upload(path)
            raise

    async def _rename(self, request: Reader, overwrite: bool = False) -> Reply:
        source, destination = self._path(request), self._path(request)
        with self._log.operation("RENAME", source, destination):
            await self._table.rename(source, destination, overwrite)
        return OK

    async def _posix_rename(self, request: Reader) -> Reply:
        return await self._rename(request, overwrite=True)

    async def _real_path(self, request: Reader) -> Reply:
        # This is never strict, because clients implement "cd .." with it.
        return packets.one_name(packets.resolve(request.string(), self._home or paths.ROOT))

    async def _read_link(self, request: Reader) -> Reply:
        raise BadRequest(f"{(await self._table.stat(self._path(request))).path} is not a symbolic link")

    async def _link(self, _request: Reader) -> Reply:
        return _NO_LINKS

    # Attributes.

    async def _stat(self, request: Reader, is_lstat: bool = False) -> Reply:
        path = self._path(request)
        if path in self._uploaded_directories and (is_lstat or self._uploaded_directories[path][1]):
            del self._uploaded_directories[path]
        # sshfs runs OpenSSH and sends LSTAT. Clients that resume send STAT.
        entry = await self._table.stat(path, is_mount=is_lstat and self._is_openssh)
        return Type.ATTRS, packets.attributes_of(entry)

    async def _lstat(self, request: Reader) -> Reply:
        return await self._stat(request, is_lstat=True)

    async def _fstat(self, request: Reader) -> Reply:
        opened = self._opened(request.string())
        entry = await opened.handle.stat() if isinstance(opened, _OpenFile) else await self._table.stat(opened.path)
        return Type.ATTRS, packets.attributes_of(entry)

    async def _setstat(self, request: Reader) -> Reply:
        return await self._set_attributes(self._path(request), request.attributes())

    async def _fsetstat(self, request: Reader) -> Reply:
        opened = self._opened(request.string())
        target = opened.handle if isinstance(opened, _OpenFile) else opened.path
        return await self._set_attributes(target, request.attributes())

    async def _set_attributes(self, target: str | Handle, given: Attributes) -> Reply:
        """
        Set attributes.

        Even without ``-p``, ``put -r`` and ``scp -r`` end a directory by repeating the mode of their ``mkdir``,
        which reflects the client's umask. Unlike a user's ``chmod``, that follows no lookup of the mode.
        """
        path = target if isinstance(target, str) else target.file.path
        requested, _ = self._uploaded_directories.pop(path, (None, False))
        if given.mode is not None and given == Attributes(mode=given.mode) and requested == given.mode | 0o300:
            return OK
        with self._log.operation("SETSTAT", path):
            _check_supported(given)
            if given.size is not None:
                await (
                    self._table.truncate(path, given.size) if isinstance(target, str) else target.resize(given.size)
                )
            await self._table.set_attributes(target, given.mode, given.mtime)
        return OK

    # The file system.

    async def _statvfs(self, request: Reader) -> Reply:
        return await self._space_at(self._path(request))

    async def _fstatvfs(self, request: Reader) -> Reply:
        opened = self._opened(request.string())
        return await self._space_at(opened.handle.file.path if isinstance(opened, _OpenFile) else opened.path)

    async def _space_at(self, path: str) -> Reply:
        """Report the space under the tightest quota, or else that of the node's disk, as WebDAV does."""
        directory = path if (await self._table.stat(path)).is_directory else paths.parent(path)
        under_quota = await self._server.filesystem.usage.space(self._login.principal, directory)
        free, used = under_quota or self._server.disk_space() or (_UNLIMITED, 0)
        blocks = (free + used) // _BLOCK_BYTES, free // _BLOCK_BYTES, free // _BLOCK_BYTES
        fields = _BLOCK_BYTES, _BLOCK_BYTES, *blocks, *3 * [_UNLIMITED], 0, 0, paths.MAX_SEGMENT_BYTES
        return Type.EXTENDED_REPLY, struct.pack(">11Q", *fields)

    async def _limits(self, _request: Reader) -> Reply:
        limits = packets.MAX_PACKET_BYTES, packets.MAX_DATA_BYTES, packets.MAX_DATA_BYTES, MAX_HANDLES
        return Type.EXTENDED_REPLY, struct.pack(">4Q", *limits)


def _check_supported(given: Attributes) -> None:
    if not {OWNER_ID, _UNCHANGED_ID}.issuperset(given.owner or ()):
        raise PermissionDenied("SFTP cannot change an owner or group; use 'callfs chown'")
    if given.has_extensions:
        raise BadRequest("extended attributes are not supported")


def _named(entries: list[Entry]) -> list[tuple[str, Entry]]:
    return [(paths.name(entry.path), entry) for entry in entries]


_Handler = Callable[[Requests, Reader], Awaitable[Reply]]

_HANDLERS: dict[int, _Handler] = {
    Type.OPEN: Requests._open_file,
    Type.CLOSE: Requests._close,
    Type.READ: Requests._read,
    Type.WRITE: Requests._write,
    Type.LSTAT: Requests._lstat,
    Type.FSTAT: Requests._fstat,
    Type.SETSTAT: Requests._setstat,
    Type.FSETSTAT: Requests._fsetstat,
    Type.OPENDIR: Requests._open_directory,
    Type.READDIR: Requests._read_directory,
    Type.REMOVE: Requests._remove,
    Type.MKDIR: Requests._create_directory,
    Type.RMDIR: Requests._remove_directory,
    Type.REALPATH: Requests._real_path,
    Type.STAT: Requests._stat,
    Type.RENAME: Requests._rename,
    Type.READLINK: Requests._read_link,
    Type.SYMLINK: Requests._link,
}
_ON_HANDLES = frozenset({Type.READ, Type.WRITE, Type.CLOSE, Type.FSTAT, Type.FSETSTAT})

_EXTENSIONS: dict[bytes, tuple[_Handler, str]] = {
    b"posix-rename@openssh.com": (Requests._posix_rename, "1"),
    b"statvfs@openssh.com": (Requests._statvfs, "2"),
    b"fstatvfs@openssh.com": (Requests._fstatvfs, "2"),
    b"fsync@openssh.com": (Requests._fsync, "1"),
    b"limits@openssh.com": (Requests._limits, "1"),
}
"""The handler and the version of each extension."""
