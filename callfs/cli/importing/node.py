"""The client for ``/v1/internal/import`` on the node of a configuration. It can be shared between threads."""

import errno
import fcntl
import hashlib
import os
import secrets
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, suppress
from http import HTTPStatus
from typing import Any

import msgspec
from msgspec.structs import replace

from callfs.cli.connect import administrator_connections
from callfs.client import AuthenticationFailed, CallFSError, Conflict, ConnectionFailed
from callfs.client.bodies import EMPTY, Body
from callfs.client.connections import Request
from callfs.client.errors import parse_error_response
from callfs.config.schema import Config
from callfs.fs.imports.operations import LENGTH_BYTES, SHA256_BYTES, Existing, Operation, Outcome, Store
from callfs.ids import new_blob_id

_FICLONE = 0x40049409
_NO_CLONES = (errno.EXDEV, errno.EOPNOTSUPP, errno.ENOTTY, errno.EACCES, errno.EROFS)
_HEADERS = {"Content-Type": "application/msgpack"}
_INSPECTED = msgspec.msgpack.Decoder(list[Existing | None])
_OUTCOMES = msgspec.msgpack.Decoder(list[Outcome])
_STORED = msgspec.msgpack.Decoder(Existing)


class Node:
    """A running node."""

    def __init__(self, config: Config) -> None:
        self._connections = administrator_connections(config)
        self._root = config.backend.localfs_root_path
        self._devices_without_clones: set[int] = set()

    def close(self) -> None:
        """Close the connections."""
        self._connections.close()

    def inspect(self, paths: Sequence[str]) -> list[Existing | None]:
        """Return the entry at each path, or ``None`` if there is none."""
        return self._post("inspect", _encode(paths), _INSPECTED) if paths else []

    def execute(self, operations: Sequence[Operation]) -> list[Existing | CallFSError]:
        """Execute operations, and return the resulting entry or the error of each."""
        return list(map(_result, self._post("batch", _encode(operations), _OUTCOMES))) if operations else []

    def store(self, operation: Store, chunks: Iterable[bytes], fd: int | None) -> Existing:
        """
        Write one file. Nothing is stored if ``chunks`` raises an error.

        :param fd: the descriptor of the content, if it may be cloned instead of sent.
        """
        with ExitStack() as cleanup:
            blob_id = None if fd is None else self._clone(fd, cleanup)
            if blob_id is None:
                return self._stream(operation, chunks)
            (result,) = self.execute([replace(operation, clone=blob_id, sha256=sha256_of(chunks))])
        if isinstance(result, CallFSError):
            raise result
        return result

    def _stream(self, operation: Store, chunks: Iterable[bytes]) -> Existing:
        description = msgspec.msgpack.encode(operation)

        def body() -> Iterator[bytes]:
            yield len(description).to_bytes(LENGTH_BYTES) + description
            digest = hashlib.sha256()
            for chunk in chunks:
                digest.update(chunk)
                yield chunk
            yield digest.digest()

        size = LENGTH_BYTES + len(description) + operation.size + SHA256_BYTES
        stored: Existing = self._post("file", Body(body, size), _STORED)
        return stored

    def _clone(self, source: int, cleanup: ExitStack) -> str | None:
        """Reflink a file into the staging directory. Return its name, or ``None`` if that is not possible."""
        device = os.fstat(source).st_dev
        if self._root is None or device in self._devices_without_clones:
            return None
        name = new_blob_id(time.time_ns() // 1000, secrets.token_bytes)
        try:
            # Ask every time, because encryption can be enabled during an import.
            self._post("staging", EMPTY, msgspec.msgpack.Decoder(None))
        except Conflict:
            self._devices_without_clones.add(device)
            return None
        try:
            # The directory belongs to the service's user, and this process may be root.
            staging = os.open(self._root / "staging", os.O_DIRECTORY | os.O_NOFOLLOW)
            cleanup.callback(os.close, staging)
            with open(os.open(name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600, dir_fd=staging), "wb") as clone:
                cleanup.callback(_remove, name, staging)
                owner = os.fstat(staging)
                os.fchown(clone.fileno(), owner.st_uid, owner.st_gid if os.geteuid() == 0 else -1)
                fcntl.ioctl(clone, _FICLONE, source)
        except OSError as error:
            if error.errno in _NO_CLONES:
                self._devices_without_clones.add(device)
            return None
        return name

    def _post(self, route: str, body: Body, decoder: msgspec.msgpack.Decoder[Any]) -> Any:
        request = Request(method="POST", target=f"/v1/internal/import/{route}", headers=_HEADERS, body=body)
        url = self._connections.url
        try:
            response = self._connections.send(request)
            data = response.read()
        except ConnectionFailed as error:
            error.add_note("the node must be running")
            raise
        if response.status != HTTPStatus.OK:
            rejection = parse_error_response(response.status, response.reason, response.headers, data)
            if isinstance(rejection, AuthenticationFailed):
                raise CallFSError(f"the daemon at {url} does not use this configuration; select its file with -c")
            raise rejection
        try:
            return decoder.decode(data)
        except msgspec.DecodeError:
            raise CallFSError(f"the server at {url} is not a CallFS daemon") from None


def sha256_of(chunks: Iterable[bytes]) -> bytes:
    """Return the digest of a stream."""
    digest = hashlib.sha256()
    for chunk in chunks:
        digest.update(chunk)
    return digest.digest()


def _encode(value: object) -> Body:
    data = msgspec.msgpack.encode(value)
    return Body(lambda: (data,), len(data))


def _result(outcome: Outcome) -> Existing | CallFSError:
    if outcome.rejection is not None:
        return parse_error_response(outcome.rejection.status, "", {}, outcome.rejection.body)
    assert outcome.entry is not None
    return outcome.entry


def _remove(name: str, directory: int) -> None:
    with suppress(OSError):
        os.unlink(name, dir_fd=directory)
