"""
Creates the stores in this directory with the code of commit 0828737. Never regenerate them.

The script runs against a checkout of that commit::

    git worktree add --detach /tmp/callfs 0828737
    PYTHONPATH=/tmp/callfs python tests/data/format-2/make.py

A daemon on SQLite serves a few requests, and its commands are recorded. More commands add what a single node cannot
produce. The other stores are given the same commands and the same identity, so one data directory fits all.

``root.tar.xz``
    The data directory, with blobs, shards and an unfinished upload.
``sqlite.tar.xz``
    The database as a killed daemon leaves it: the last changes are only in its write-ahead log.
``postgres.sql.xz``, ``redis.json.xz``
    As in ``format-1``.
``raft.tar.xz``
    ``raft.data_dir`` of three nodes with the whole log. Their copies of the metadata end earlier (``UNAPPLIED``).
``export.jsonl``, ``backup.tar.xz``
    The output of ``callfs metadata export`` and ``callfs backup``.
``clients.json``
    What clients hold: link tokens with the secret that signs them, and the URL of the upload.
"""

import io
import json
import lzma
import socket
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

import msgspec
from twisted.internet import reactor
from twisted.internet.defer import succeed
from twisted.internet.task import react

from callfs.cli.server import run_server
from callfs.cluster.applier import steps_of
from callfs.cluster.command_envelope import Request, encode_request
from callfs.cluster.log.file import LogFile
from callfs.fs.links import links as link_rules
from callfs.locks.raft.service import LOCKS
from callfs.locks.raft.table import LockTable
from callfs.metadata.commands import PostponeReplication, Purged, RegisterInstance, TakeApart
from callfs.metadata.decisions.draining import MarkDraining
from callfs.metadata.decisions.unfinished_copies import NoteCopy
from callfs.metadata.decisions.write_locks import LockPath
from callfs.metadata.postgres.store import PostgresStore
from callfs.metadata.raft.codec import COMMAND_VERSION, decode_command, encode_command
from callfs.metadata.raft.execute import METADATA
from callfs.metadata.raft.state_files import StateFolder, store_id_of
from callfs.metadata.raft.writer import StateWriter
from callfs.metadata.redis.store import RedisStore
from callfs.metadata.sqlite.store import SqliteStore
from callfs.model import Principal, S3Placement
from callfs.raft.membership import Member, Membership, encoded
from callfs.raft.messages import Entry, EntryKind
from callfs.raft.types import HardState, Write
from callfs.redis.access import RedisAccess
from callfs.web.resources import links as link_resource
from tests.support import tus
from tests.support.commands import Commands
from tests.support.daemon import Daemon, callfs
from tests.support.postgres import binaries, running
from tests.support.redis import RedisServer

HERE = Path(__file__).parent
CLUSTER_ID = "c0ffee" * 5 + "02"
FAR_FUTURE = 32_503_680_000_000_000
"""The year 3000."""
CENTURY_SECONDS = 100 * 365 * 86_400
UNAPPLIED = {"n1": 4, "n2": 12, "n3": None}
"""The number of log entries that each node has yet to apply. The third node has no copy of the metadata."""
SETTINGS = {
    "backend": {"inline_max_size": "64B"},
    "erasure": {"enabled": True, "data_shards": 2, "parity_shards": 1, "chunk_size": "4KiB"},
}
PATTERN = bytes(range(256))


def store_id(count):
    """Return the identity of the cluster's store, in place of random bytes."""
    return bytes.fromhex(store_id_of(CLUSTER_ID))[:count]


def serve(config):
    """Run a daemon that records its commands, issues long-lived links and never purges a removed tree."""
    apply = SqliteStore.apply

    def record(store, command):
        if isinstance(command, TakeApart):
            return succeed(Purged(0))
        with config.with_name("commands").open("a") as file:
            print(encode_command(command).hex(), file=file)
        return apply(store, command)

    SqliteStore.apply = record
    link_resource.MAX_EXPIRY_SECONDS = link_rules.MAX_EXPIRY_SECONDS = CENTURY_SECONDS
    sys.exit(run_server(config))


def make_requests(daemon):
    """Fill the node through its API, and return what the clients hold afterward."""
    alice, bob = daemon.client("alice"), daemon.client("bob")

    def ok(response):
        assert response.status < 300, response.body
        return response

    def link(**terms):
        body = json.dumps({"expiry_seconds": CENTURY_SECONDS, **terms}).encode()
        return ok(alice.request("POST", "/v1/links/generate", body, {"Content-Type": "application/json"})).json()

    ok(alice.put("/docs/inline.txt", b"Stored inline.\n", headers={"Cache-Control": "max-age=60"}))
    ok(alice.put("/docs/blob.bin", PATTERN))
    ok(alice.put("/docs/shards.bin", PATTERN * 40, "erasure=true"))
    ok(alice.put("/docs/replicated.bin", PATTERN * 2))
    ok(alice.put("/docs/queued.bin", PATTERN * 3))
    ok(bob.put("/docs/Gr\u00fc\u00dfe.txt", b"From another user.\n"))
    for path in ("/locked/file.txt", "/locked/tree/inner.txt", "/locked/replaced.txt", "/old/a/inline.txt"):
        ok(alice.put(path, path.encode()))
    ok(alice.put("/old/a/b/blob.bin", PATTERN * 4))
    ok(alice.put("/.unfinished-copy/part.txt", b"Copied so far.\n"))
    alice.made("/inbox")
    update = (
        '<propertyupdate xmlns="DAV:"><set><prop><color xmlns="urn:x">green</color></prop></set></propertyupdate>'
    )
    ok(alice.request("PROPPATCH", "/dav/docs/blob.bin", update.encode(), {"Content-Type": "application/xml"}))
    links = {
        "once": link(path="/docs/blob.bin"),
        "twice": link(path="/docs/inline.txt", max_uses=2),
        "password": link(path="/docs/shards.bin", password="open sesame"),
        "upload": link(path="/inbox", kind="upload"),
        "removed": link(path="/old/a/inline.txt"),
    }
    ok(daemon.client(None).request("GET", f"/download/{links['twice']['token']}"))
    upload = tus.begun(alice, 1024, path="/docs/resumed.bin")
    ok(tus.add(alice, upload, 0, PATTERN))
    tokens = {name: each["token"] for name, each in links.items()}
    return {"link_secret": daemon.link_secret, "links": tokens, "upload": upload[upload.index("/v1/") :]}


async def later_commands(store, after):
    """Return the commands that follow the daemon's."""
    make = Commands(828)
    make.now = after
    replicated, queued, copy = [
        await store.get(path) for path in ("/docs/replicated.bin", "/docs/queued.bin", "/.unfinished-copy")
    ]
    replica = make.copy_of(replicated.blob, S3Placement())

    def lock(path, token, deep=False):
        terms = {"ends_at": FAR_FUTURE, "exclusive": True, "deep": deep, "owner": "<href>alice</href>"}
        return LockPath(at=make.tick(), principal=Principal("alice"), path=path, token=token, **terms)

    stale = lock("/locked/replaced.txt", "urn:uuid:00000000-0000-4000-8000-000000000003")
    with_token = msgspec.structs.replace(make.remove("/").preconditions, lock_tokens=(stale.token,))
    return [
        make.relocate(replicated, msgspec.structs.replace(replicated.blob, replicas=(replica,))),
        make.relocate(queued, queued.blob),
        PostponeReplication(at=make.tick(), blob_id=queued.blob.id, due_at=FAR_FUTURE),
        RegisterInstance(at=make.tick(), instance_id="node-2", root_id="2" * 32, api_endpoint="http://127.0.0.1:1"),
        MarkDraining(at=make.tick(), instance_id="node-2", draining=True),
        lock("/locked/file.txt", "urn:uuid:00000000-0000-4000-8000-000000000001"),
        stale,
        make.remove(stale.path, preconditions=with_token),
        make.create(stale.path, preconditions=with_token, **make.small(b"Another inode.\n")),
        NoteCopy(at=make.tick(), inode_id=copy.id, ends_at=FAR_FUTURE),
        lock("/locked/tree", "urn:uuid:00000000-0000-4000-8000-000000000002", deep=True),
        make.remove("/old", recursive=True),
    ]


def pack(directory, name, pattern="**/*"):
    """Archive the matching files of a directory."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        for path in sorted(directory.glob(pattern)):
            if path.name.endswith(("-shm", "lock", "reserve")):
                continue
            entry = archive.gettarinfo(path, str(path.relative_to(directory)))
            entry.uid = entry.gid = 0
            entry.uname = entry.gname = ""
            with path.open("rb") if path.is_file() else io.BytesIO() as file:
                archive.addfile(entry, file)
    (HERE / name).write_bytes(lzma.compress(buffer.getvalue(), preset=9))


async def make_sqlite(directory):
    """Create the SQLite store, the data directory, the export and the backup. Return all commands."""
    daemon = Daemon(directory, SETTINGS, launcher=(sys.executable, __file__), fresh=True)
    options = {"reactor": reactor, "pool": reactor.getThreadPool(), "op_timeout_seconds": 20.0}
    store = SqliteStore(daemon.database, token_bytes=store_id, **options)
    await store.open()
    await store.close()
    try:
        clients = make_requests(daemon.start())
        assert daemon.terminate() == 0
    finally:
        daemon.close()
    (HERE / "clients.json").write_text(json.dumps(clients, indent=1) + "\n")
    commands = [decode_command(bytes.fromhex(line)) for line in (directory / "commands").read_text().split()]
    store = SqliteStore(daemon.database, token_bytes=store_id, **options)
    await store.open()
    later = await later_commands(store, commands[-1].at)
    for command in later:
        await store.apply(command)
    pack(directory, "sqlite.tar.xz", "callfs.sqlite3*")
    pack(directory, "root.tar.xz", "root/**/*")
    await store.close()
    (HERE / "export.jsonl").unlink(missing_ok=True)
    for arguments in (("metadata", "export", HERE / "export.jsonl"), ("backup", directory / "backups")):
        done = callfs(*map(str, arguments), "-c", str(daemon.config_path), fresh=True)
        assert done.returncode == 0, done.stderr
    pack(directory / "backups", "backup.tar.xz")
    return commands + later


async def fill(store, commands):
    """Create a store, and apply the commands."""
    await store.open()
    for command in commands:
        await store.apply(command)
    await store.close()


def server_options():
    """Return the options of a store whose first random bytes are its identity."""
    first, others = [store_id], Commands(1).token_bytes
    return {
        "reactor": reactor,
        "token_bytes": lambda count: (first.pop() if first else others)(count),
        "op_timeout_seconds": 20.0,
        "pool_size": 2,
    }


async def make_postgres(commands):
    """Dump the schema."""
    with running() as server:
        server.execute("CREATE SCHEMA callfs")
        await fill(PostgresStore(server.dsn(options="-csearch_path=callfs"), **server_options()), commands)
        server.execute("TRUNCATE callfs.callfs_applied_commands")
        command = [binaries() / "pg_dump", "--inserts", "--no-owner", "--schema=callfs", server.dsn()]
        dump = subprocess.run(command, capture_output=True, check=True).stdout  # noqa: ASYNC221
    lines = [line for line in dump.splitlines(keepends=True) if not line.startswith((b"--", b"\\"))]
    (HERE / "postgres.sql.xz").write_bytes(lzma.compress(b"".join(lines), preset=9))


async def make_redis(commands):
    """Save the commands that create the keys. Key names are binary, so this speaks the protocol itself."""
    server = RedisServer().start()
    try:
        await fill(RedisStore(RedisAccess(server.address), **server_options()), commands)
        with socket.create_connection(("127.0.0.1", server.port)) as connection, connection.makefile("rwb") as wire:
            keys = sorted(key for key in ask(wire, b"KEYS", b"*") if not key.startswith(b"callfs:{fs}:r:"))
            lines = [json.dumps([word.decode("latin-1") for word in recreate(wire, key)]) for key in keys]
    finally:
        server.stop()
    (HERE / "redis.json.xz").write_bytes(lzma.compress("\n".join(lines).encode() + b"\n", preset=9))


def recreate(wire, key):
    """Return the command that creates a key."""
    match ask(wire, b"TYPE", key):
        case b"string":
            return [b"SET", key, ask(wire, b"GET", key)]
        case b"hash":
            return [b"HSET", key, *ask(wire, b"HGETALL", key)]
        case b"set":
            return [b"SADD", key, *ask(wire, b"SMEMBERS", key)]
    return [b"ZADD", key, *reversed(ask(wire, b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"))]


def ask(wire, *words):
    """Send a command to Redis, and return its reply."""
    wire.write(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words))
    wire.flush()
    return read_reply(wire)


def read_reply(wire):
    """Read one reply."""
    line = wire.readline().rstrip(b"\r\n")
    if line[:1] == b"*":
        return [read_reply(wire) for _ in range(int(line[1:]))]
    return wire.read(int(line[1:]) + 2)[:-2] if line[:1] == b"$" else line[1:]


def make_raft(directory, commands):
    """Create three nodes that have the same log, and have applied different parts of it."""
    token_bytes = Commands(100).token_bytes
    logs = {node_id: LogFile(directory / node_id, node_id) for node_id in UNAPPLIED}
    members = tuple(
        Member(name, log.open(token_bytes).identity.disk_id, f"{name}:1", f"http://{name}", True, COMMAND_VERSION)
        for name, log in logs.items()
    )
    client = 3
    requests = [Request(0, 0, 0, commands[0].at, 1, b"n" * 16)] + [
        Request(client, number, number, command.at, COMMAND_VERSION, METADATA + encode_command(command))
        for number, command in enumerate(commands, 1)
    ]
    entries = (
        Entry(1, 1, EntryKind.MEMBERSHIP, encoded(Membership(CLUSTER_ID, members))),
        Entry(2, 2, EntryKind.NOOP, b""),
        *(Entry(index, 2, EntryKind.COMMAND, encode_request(each)) for index, each in enumerate(requests, client)),
    )
    for node_id, log in logs.items():
        log.connection.execute("BEGIN IMMEDIATE")
        log.put_fact("cluster", CLUSTER_ID)
        log.carry_out(Write(number=1, entries=entries, hard_state=HardState(2, "n1", entries[-1].index)))
        log.connection.execute("COMMIT")
        log.close()
        if UNAPPLIED[node_id]:
            table = LockTable()
            state = StateFolder(directory / node_id / "state", token_bytes, 1.0, (table.schema,))
            options = {"busy_seconds": 1.0, "failed": lambda: None, "failpoint": lambda _: None}
            writer = StateWriter(state.open().writer(1.0), folder=state.folder, parts={LOCKS: table}, **options)
            writer.apply(steps_of(entries[: -UNAPPLIED[node_id]], COMMAND_VERSION))
            writer.close()
            state.close()
    pack(directory, "raft.tar.xz")


async def main(_reactor):
    """Create all files."""
    with tempfile.TemporaryDirectory() as node, tempfile.TemporaryDirectory() as cluster:
        commands = await make_sqlite(Path(node))
        make_raft(Path(cluster), commands)
    await make_postgres(commands)
    await make_redis(commands)


if __name__ == "__main__":
    serve(Path(sys.argv[2])) if sys.argv[1:2] == ["-c"] else react(main)
