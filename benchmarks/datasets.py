"""Fills metadata stores with many files by importing an export file that every version of CallFS can read."""

import hashlib
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from itertools import count
from pathlib import Path
from typing import Any, Protocol

from callfs.ids import new_blob_id, new_inode_id
from callfs.metadata.export_format import ExportWriter, Header, InodeRecord, Record, batch_records
from callfs.model import DIRECTORY_MODE, FILE_MODE, ROOT_INODE, BlobRef, Inode, InodeType, LocalPlacement
from tests.support.daemon import Daemon
from tests.support.forking import child_environment
from tests.support.postgres import PostgresServer, running
from tests.support.redis import DURABLE, RedisServer

OWNER = "alice"
TOP = "/files"
STORE_ID = "5" * 32
_OLDEST_VERSION = 2
_TIMESTAMP = 1_700_000_000_000_000


def directory_path(number: int) -> str:
    """Return the path of the directory with the given number."""
    return f"{TOP}/{number:07}"


def write_export(path: Path, files: int, per_directory: int, in_order: bool = True) -> None:
    """
    Write an export file with ``files`` files, ``per_directory`` in each directory.

    :param in_order: whether inode IDs sort by creation time, as they do in versions after the released one.
    """
    writer = ExportWriter(Header(store_id=STORE_ID, at=_TIMESTAMP, version=_OLDEST_VERSION))
    with path.open("wb") as file:
        file.write(writer.begin())
        for records in batch_records(_records(files, per_directory, in_order)):
            file.write(writer.records(records))
        file.write(writer.end())


def _records(files: int, per_directory: int, in_order: bool) -> Iterator[Record]:
    numbers = ((number, in_order) for number in count(1))
    yield InodeRecord(inode=ROOT_INODE)
    top = _inode(next(numbers), TOP, ROOT_INODE.id)
    yield InodeRecord(inode=top)
    for start in range(0, files, per_directory):
        parent = _inode(next(numbers), directory_path(start // per_directory), top.id)
        yield InodeRecord(inode=parent)
        for name in range(min(per_directory, files - start)):
            yield InodeRecord(inode=_inode(next(numbers), f"{parent.path}/{name:04}.txt", parent.id, is_file=True))


def _inode(numbered: tuple[int, bool], path: str, parent_id: str, is_file: bool = False) -> Inode:
    """
    Return an inode with IDs like those that a daemon generates.

    :param numbered: the inode's number, and whether its ID sorts by that number.
    """
    number, in_order = numbered
    digest = hashlib.sha256(b"%d" % number).digest()
    content: dict[str, Any] = {}
    if is_file:
        blob = BlobRef(
            new_blob_id(_TIMESTAMP + number, lambda size: digest[:size]), 1024, digest, LocalPlacement("node-1")
        )
        content = {"content_type": "text/plain", "content_id": digest[16:].hex(), "blob": blob}
    return Inode(
        id=new_inode_id(_TIMESTAMP + 1000 * number, lambda size: digest[:size]) if in_order else digest[:16].hex(),
        path=path,
        parent_id=parent_id,
        type=InodeType.FILE if is_file else InodeType.DIRECTORY,
        mode=FILE_MODE if is_file else DIRECTORY_MODE,
        owner=OWNER,
        mtime=_TIMESTAMP + number,
        ctime=_TIMESTAMP + number,
        created_at=_TIMESTAMP + number,
        **content,
    )


def import_export_file(node: Daemon, export_file: Path) -> None:
    """Import an export file into the empty store of a stopped daemon."""
    command = [sys.executable, "-m", "callfs", "metadata", "import", "-c", str(node.config_path), str(export_file)]
    environment = child_environment(node.environment)
    subprocess.run(command, check=True, cwd=node.folder, env=environment, stdout=subprocess.DEVNULL)


class StoreFactory(Protocol):
    """A factory for metadata stores of one type."""

    def new(self) -> dict[str, Any]:
        """Return the configuration of a new, empty store."""

    def size_bytes(self, store: dict[str, Any]) -> int:
        """Return the space that a store uses while no daemon is running on it."""


class SqliteFactory:
    """A factory for SQLite stores, each a file in one directory."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._numbers = count(1)

    def new(self) -> dict[str, Any]:
        """See :class:`StoreFactory`."""
        return {"type": "sqlite", "sqlite_path": str(self._directory / f"{next(self._numbers)}.sqlite3")}

    def size_bytes(self, store: dict[str, Any]) -> int:
        """See :class:`StoreFactory`."""
        return Path(store["sqlite_path"]).stat().st_size


class PostgresFactory:
    """A factory for PostgreSQL stores, each a schema on one server."""

    def __init__(self, server: PostgresServer) -> None:
        self._server = server

    def new(self) -> dict[str, Any]:
        """See :class:`StoreFactory`."""
        return {"type": "postgres", "dsn": self._server.new_schema()}

    def size_bytes(self, store: dict[str, Any]) -> int:
        """See :class:`StoreFactory`."""
        with self._server.connect(store["dsn"]) as connection:
            query = """SELECT sum(pg_total_relation_size(c.oid))::bigint FROM pg_class c
                WHERE c.relkind = 'r' AND c.relnamespace = current_schema()::regnamespace"""
            return int(connection.execute(query).fetchall()[0][0])


class RedisFactory:
    """A factory for Redis stores. Each store has its own server, so the server's memory use is the store's size."""

    def __init__(self, stack: ExitStack) -> None:
        self._stack = stack
        self._servers: dict[str, tuple[RedisServer, int]] = {}

    def new(self) -> dict[str, Any]:
        """See :class:`StoreFactory`."""
        server = RedisServer(**DURABLE).start()
        self._stack.callback(server.stop)
        self._servers[server.address] = server, _used_bytes(server)
        return {"type": "redis", "redis_addr": server.address}

    def size_bytes(self, store: dict[str, Any]) -> int:
        """See :class:`StoreFactory`."""
        server, when_empty = self._servers[store["redis_addr"]]
        return _used_bytes(server) - when_empty


def _used_bytes(server: RedisServer) -> int:
    words: Sequence[str] = server.command("INFO", "memory").split()
    return int(next(word for word in words if word.startswith("used_memory:")).partition(":")[2])


@contextmanager
def _postgres() -> Iterator[PostgresFactory]:
    with running(durable=True, autovacuum=True, shared_buffers="128MB") as server:
        yield PostgresFactory(server)


@contextmanager
def _redis() -> Iterator[RedisFactory]:
    with ExitStack() as stack:
        yield RedisFactory(stack)


def store_factory(kind: str, directory: Path) -> AbstractContextManager[StoreFactory]:
    """Return a context manager that provides a factory for stores of the given type."""
    if kind == "sqlite":
        return nullcontext(SqliteFactory(directory))
    return _postgres() if kind == "postgres" else _redis()
