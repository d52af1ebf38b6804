"""
Makes the stores in this folder with the code of commit 365c1c3, whose formats later versions have to open.

They aren't made anew when a format changes: a new format gets a folder of its own beside this one. This is how they
came about, with a checkout of that commit and a virtual environment that has CallFS's dependencies::

    git worktree add --detach /tmp/callfs 365c1c3
    PYTHONPATH=/tmp/callfs python tests/data/format-1/make.py

Every store was given the same commands, with the same ids and instants:

``sqlite.tar.xz``
    ``callfs.sqlite3`` as a killed daemon leaves it, the last changes in its write-ahead log only, and ``root``, the
    root folder with the bytes of all files. Only the random salts of that log differ from run to run.
``postgres.sql.xz``
    The schema ``callfs`` as ``pg_dump --inserts`` writes it.
``redis.json.xz``
    The commands that make the keys again, one to a line, their words in Latin-1.
``raft.tar.xz``
    ``raft.data_dir`` of three nodes. All have the whole log and know that all of it is committed; their copies of
    the metadata end earlier, each at another entry (see ``APPLIED``). Behind them come a move that is refused and
    a recursive removal.
``export.jsonl``
    What ``callfs metadata export`` makes of the SQLite store.
"""

from __future__ import annotations

import hashlib
import io
import json
import lzma
import socket
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from twisted.internet import reactor
from twisted.internet.task import react

from callfs.backends.rootfolder import RootFolder
from callfs.cluster.applying import steps_of
from callfs.cluster.logfile import LogFile
from callfs.cluster.requests import Request, encode_request
from callfs.errors import CallFSError
from callfs.locks.replicated import LOCKS
from callfs.locks.replicated_table import LockTable
from callfs.metadata.commands import Command, Condemn, IssueLink, PostponeReplication, RegisterInstance
from callfs.metadata.postgres import PostgresStore
from callfs.metadata.redis import RedisStore
from callfs.metadata.replicated_apply import METADATA
from callfs.metadata.replicated_codec import COMMAND_VERSION, encode_command, version_of
from callfs.metadata.replicated_file import StateFolder
from callfs.metadata.replicated_writing import StateWriter
from callfs.metadata.sqlite import SqliteStore
from callfs.metadata.transfer import Header, Writing
from callfs.model import BlobRef, Principal, S3Placement
from callfs.raft.boundary import HardState, Write
from callfs.raft.membership import Member, Membership, encoded
from callfs.raft.messages import Entry, EntryKind
from tests.support.commands import HOUR, NODE, TO_S3, Commands
from tests.support.postgres import PostgresServer, binaries, running
from tests.support.redis import RedisServer

HERE = Path(__file__).parent
CLUSTER_ID = "c0ffee" * 5 + "00"
APPLIED = {"n1": 9, "n2": 21, "n3": 0}
"""Up to which entry each node's copy of the metadata goes; that of the third was never made."""

FILES = {
    "/readme.txt": ("alice", b"The first file.\n"),
    "/empty": ("alice", b""),
    "/docs/report (final) 100%.txt": ("alice", b"A name with signs that mean something in URLs.\n"),
    "/docs/Gr\u00fc\u00dfe aus \u6771\u4eac \U0001f5fc.txt": ("bob", "Gr\u00fc\u00dfe\n".encode()),
    "/docs/%2Fnot-a-slash": ("bob", b"percent"),
    '/docs/it\'s "quoted"; DROP TABLE inodes--': ("bob", b"quotes"),
    "/docs/-rf *": ("bob", b"wildcard"),
    "/docs/" + "n" * 255: ("alice", b"as long as a name may be"),
    "/docs/Case": ("alice", b"upper"),
    "/docs/case": ("alice", b"lower"),
    "/photos/2023/one.jpg": ("carol", bytes(range(256)) * 8),
    "/photos/2023/two.jpg": ("carol", b"\xff\xd8two"),
    "/old/a/b/deep.txt": ("alice", b"goes with its folder"),
    "/old/a/flat.txt": ("alice", b"goes, too"),
}
REPLACED = ("/readme.txt", b"The first file, replaced.\n")


class Story:
    """
    The commands that every store is given.

    :ivar contents: the bytes of every blob on this node's disk, by its id.
    """

    def __init__(self) -> None:
        self.make = Commands(365)
        self.contents: dict[str, bytes] = {}
        self.root_id = self.make.token_bytes(16).hex()

    def blob(self, data: bytes, copied: bool = False) -> BlobRef:
        """A blob with these bytes, and perhaps with a second copy in S3."""
        made = self.make.replicated_blob(NODE, S3Placement()) if copied else self.make.blob()
        digest = hashlib.sha256(data).digest()
        replicas = tuple(BlobRef(each.id, len(data), digest, each.placement) for each in made.replicas)
        self.contents[made.id] = data
        return BlobRef(made.id, len(data), digest, made.placement, replicas)

    def commands(self) -> Iterator[Command[Any]]:
        """All of them; the last two come to nothing and to much: a refused move and a recursive removal."""
        make = self.make
        yield RegisterInstance(
            at=make.tick(), instance_id="node-1", root_id=self.root_id, api_endpoint="http://n1:8443"
        )
        inode_ids = {}
        for path, (owner, data) in FILES.items():
            options: dict[str, Any] = {"blob": self.blob(data, copied=path.endswith("one.jpg"))}
            if path.endswith("two.jpg"):
                options["replicate"] = TO_S3
            command = make.create(path, owner, **options)
            inode_ids[path] = command.inode_id
            yield command
            if path.endswith("two.jpg"):
                yield PostponeReplication(at=make.tick(), blob_id=command.blob.id, due_at=make.now + HOUR)
        yield make.put(REPLACED[0], blob=self.blob(REPLACED[1]))
        yield make.make_directory("/nothing/inside", "bob")
        yield make.move("/photos/2023", "/albums/2023 summer", "carol", create_parents=True)
        yield make.change("/docs/Case", mode=0o600, content_type="text/markdown", mtime=1_600_000_000_000_001)
        tokens = [hashlib.sha256(token).digest() for token in (b"unused", b"used")]
        for token_hash in tokens:
            yield IssueLink(
                at=make.tick(),
                principal=Principal("alice"),
                path="/readme.txt",
                inode_id=inode_ids["/readme.txt"],
                token_hash=token_hash,
                expires_at=make.now + 1000 * 365 * 24 * HOUR,
            )
        yield make.consume_link(tokens[1])
        orphan = self.blob(b"nobody's")
        yield Condemn(at=make.tick(), blob_ids=(orphan.id,))
        yield make.move("/docs/Case", "/docs/case")
        yield make.remove("/old", recursive=True)


async def fill(store: Any, commands: list[Command[Any]]) -> None:
    """Apply the commands; refusals are part of them."""
    for command in commands:
        try:
            await store.apply(command)
        except CallFSError as error:
            print(type(store).__name__, type(command).__name__, "refused:", error)


def packed(folder: Path, target: Path) -> None:
    """A folder as an archive that is the same in every run."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        for path in sorted(folder.rglob("*")):
            if path.name.endswith(("-shm", "-lock")) or path.name == "lock":
                continue
            entry = archive.gettarinfo(path, str(path.relative_to(folder)))
            entry.uid = entry.gid = 0
            entry.uname = entry.gname = ""
            entry.mtime = 1_700_000_000
            with path.open("rb") if path.is_file() else io.BytesIO() as file:
                archive.addfile(entry, file)
    target.write_bytes(lzma.compress(buffer.getvalue(), preset=9))


async def make_sqlite(folder: Path, story: Story, commands: list[Command[Any]]) -> None:
    """The store of a node that is killed, its root folder, and an export."""
    options = {"reactor": reactor, "pool": reactor.getThreadPool(), "op_timeout_seconds": 20.0}
    path = folder / "callfs.sqlite3"
    first = SqliteStore(path, token_bytes=Commands(1).token_bytes, **options)
    await first.open()
    await fill(first, commands[:-4])
    await first.close()
    store = SqliteStore(path, token_bytes=Commands(1).token_bytes, **options)
    await store.open()
    await fill(store, commands[-4:])
    root = RootFolder(folder / "root", lambda count: bytes.fromhex(story.root_id))
    root.lock()
    root.adopt(store.store_id)
    root.unlock()
    for name in ("staging", "aside"):
        (folder / "root" / name).mkdir()
    for blob_id, data in story.contents.items():
        shard = folder / "root" / "blobs" / blob_id[-2:]
        shard.mkdir(parents=True, exist_ok=True)
        (shard / blob_id).write_bytes(data)
    writing = Writing(Header(store_id=store.store_id, at=story.make.now))
    lines = [writing.begin()]
    await store.export(lambda records: lines.append(writing.records(records)))
    (HERE / "export.jsonl").write_bytes(b"".join([*lines, writing.end()]))
    packed(folder, HERE / "sqlite.tar.xz")
    await store.close()


async def make_postgres(commands: list[Command[Any]]) -> None:
    """A dump of the schema; what is the server's own clock becomes the same in every run."""
    with running() as server:
        server.execute("CREATE SCHEMA callfs")
        dsn = server.dsn(options="-csearch_path=callfs")
        store = PostgresStore(
            dsn, reactor=reactor, token_bytes=Commands(1).token_bytes, op_timeout_seconds=20.0, pool_size=2
        )
        await store.open()
        await fill(store, commands)
        await store.close()
        server.execute("UPDATE callfs.callfs_migrations SET applied_at = '2023-11-14'")
        server.execute("TRUNCATE callfs.applied_commands")
        dump = _dumped(server)
    lines = [line for line in dump.splitlines(keepends=True) if not line.startswith((b"--", b"\\"))]
    (HERE / "postgres.sql.xz").write_bytes(lzma.compress(b"".join(lines), preset=9))


def _dumped(server: PostgresServer) -> bytes:
    command = [str(binaries() / "pg_dump"), "--inserts", "--no-owner", "--schema=callfs", server.dsn()]
    return subprocess.run(command, capture_output=True, check=True).stdout


async def make_redis(commands: list[Command[Any]]) -> None:
    """The keys of a store as the commands that make them."""
    server = RedisServer().start()
    try:
        store = RedisStore(
            server.address,
            reactor=reactor,
            token_bytes=Commands(1).token_bytes,
            op_timeout_seconds=20.0,
            pool_size=2,
        )
        await store.open()
        await fill(store, commands)
        await store.close()
        lines = [
            json.dumps([word.decode("latin-1") for word in _made_again(server, key)])
            for key in sorted(server.all_keys())
        ]
    finally:
        server.stop()
    (HERE / "redis.json.xz").write_bytes(lzma.compress("\n".join(lines).encode() + b"\n", preset=9))


def _made_again(server: RedisServer, key: str) -> list[bytes]:
    name = key.encode()
    kind = _ask(server, b"TYPE", name)
    if kind == b"string":
        return [b"SET", name, _ask(server, b"GET", name)]
    if kind == b"hash":
        found = _ask(server, b"HGETALL", name)
        return [
            b"HSET",
            name,
            *(word for pair in sorted(zip(found[::2], found[1::2], strict=True)) for word in pair),
        ]
    if kind == b"set":
        return [b"SADD", name, *sorted(_ask(server, b"SMEMBERS", name))]
    assert kind == b"zset", kind
    found = _ask(server, b"ZRANGE", name, b"0", b"-1", b"WITHSCORES")
    return [b"ZADD", name, *(word for pair in zip(found[1::2], found[::2], strict=True) for word in pair)]


def _ask(server: RedisServer, *words: bytes) -> Any:
    """Ask the server, and take the answer as the bytes that it is."""
    with socket.create_connection(("127.0.0.1", server.port)) as connection, connection.makefile("rwb") as stream:
        stream.write(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words))
        stream.flush()
        return _answer(stream)


def _answer(stream: Any) -> Any:
    line = stream.readline().rstrip(b"\r\n")
    if line[:1] == b"*":
        return [_answer(stream) for _ in range(int(line[1:]))]
    return stream.read(int(line[1:]) + 2)[:-2] if line[:1] == b"$" else line[1:]


def make_raft(folder: Path, commands: list[Command[Any]]) -> None:
    """Three nodes with the same log, and states of different age."""
    chances = {node_id: Commands(number) for number, node_id in enumerate(APPLIED, 100)}
    disks = {}
    for node_id, chance in chances.items():
        log = LogFile(folder / node_id, node_id)
        disks[node_id] = log.open(chance.token_bytes).identity.disk_id
        log.close()
    members = tuple(
        Member(name, disk, f"{name}:1", f"http://{name}", True, COMMAND_VERSION) for name, disk in disks.items()
    )
    entries = _entries(Membership(CLUSTER_ID, members), commands)
    print(len(entries), "entries")
    for node_id, applied in APPLIED.items():
        log = LogFile(folder / node_id, node_id)
        log.open(chances[node_id].token_bytes)
        log.connection.execute("BEGIN IMMEDIATE")
        log.put_fact("cluster", CLUSTER_ID)
        log.carry_out(Write(number=1, entries=entries, hard_state=HardState(2, "n1", entries[-1].index)))
        log.connection.execute("COMMIT")
        log.close()
        if applied:
            _apply(folder / node_id / "state", chances[node_id], entries[:applied])
    packed(folder, HERE / "raft.tar.xz")


def _entries(membership: Membership, commands: list[Command[Any]]) -> tuple[Entry, ...]:
    client = 3
    start = commands[0].at
    entries = [
        Entry(1, 1, EntryKind.MEMBERSHIP, encoded(membership)),
        Entry(2, 2, EntryKind.NOOP, b""),
        Entry(client, 2, EntryKind.COMMAND, encode_request(Request(0, 0, 0, start, 1, b"n" * 16))),
    ]
    for number, command in enumerate(commands, 1):
        data = METADATA + encode_command(command)
        request = Request(client, number, number, start + number, version_of(command), data)
        entries.append(Entry(client + number, 2, EntryKind.COMMAND, encode_request(request)))
    return tuple(entries)


def _apply(folder: Path, chance: Commands, entries: tuple[Entry, ...]) -> None:
    table = LockTable()
    state = StateFolder(folder, chance.token_bytes, 1.0, (table.schema,), lambda _: None)
    connection = state.open().writer(1.0)
    writer = StateWriter(
        connection, busy_seconds=1.0, parts={LOCKS: table}, failed=lambda: None, reached=lambda _: None
    )
    writer.apply(steps_of(entries, COMMAND_VERSION))
    writer.close()
    state.close()


async def main(_reactor: Any) -> None:
    """Make all of them."""
    story = Story()
    commands = list(story.commands())
    with tempfile.TemporaryDirectory() as folder:
        places = [Path(folder) / name for name in ("sqlite", "raft")]
        for place in places:
            place.mkdir()
        await make_sqlite(places[0], story, commands)
        make_raft(places[1], commands)
    await make_postgres(commands)
    await make_redis(commands)


if __name__ == "__main__":
    react(main, sys.argv[1:0])
