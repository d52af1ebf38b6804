"""Loads the stores that released versions created. See ``tests/releases`` and ``tests/data/*/make.py``."""

import json
import lzma
from pathlib import Path

FORMAT_1 = Path(__file__).parents[1] / "data" / "format-1"
FORMAT_2 = FORMAT_1.with_name("format-2")

FILES = {
    FORMAT_1: {
        "/albums/2023 summer/one.jpg": ("carol", bytes(range(256)) * 8),
        "/albums/2023 summer/two.jpg": ("carol", b"\xff\xd8two"),
        "/docs/%2Fnot-a-slash": ("bob", b"percent"),
        "/docs/-rf *": ("bob", b"wildcard"),
        "/docs/Case": ("alice", b"upper"),
        "/docs/Grüße aus 東京 🗼.txt": ("bob", "Grüße\n".encode()),
        "/docs/case": ("alice", b"lower"),
        '/docs/it\'s "quoted"; DROP TABLE inodes--': ("bob", b"quotes"),
        "/docs/" + "n" * 255: ("alice", b"as long as a name may be"),
        "/docs/report (final) 100%.txt": ("alice", b"A name with signs that mean something in URLs.\n"),
        "/empty": ("alice", b""),
        "/readme.txt": ("alice", b"The first file, replaced.\n"),
    },
    FORMAT_2: {
        "/.unfinished-copy/part.txt": ("alice", b"Copied so far.\n"),
        "/docs/Grüße.txt": ("bob", b"From another user.\n"),
        "/docs/blob.bin": ("alice", bytes(range(256))),
        "/docs/inline.txt": ("alice", b"Stored inline.\n"),
        "/docs/queued.bin": ("alice", bytes(range(256)) * 3),
        "/docs/replicated.bin": ("alice", bytes(range(256)) * 2),
        "/docs/shards.bin": ("alice", bytes(range(256)) * 40),
        "/locked/file.txt": ("alice", b"/locked/file.txt"),
        "/locked/replaced.txt": ("alice", b"Another inode.\n"),
        "/locked/tree/inner.txt": ("alice", b"/locked/tree/inner.txt"),
    },
}
"""The owner and content of every file."""
LOCK_TOKENS = {
    "/locked/file.txt": "urn:uuid:00000000-0000-4000-8000-000000000001",
    "/locked/tree": "urn:uuid:00000000-0000-4000-8000-000000000002",
}
"""The valid locks of format 2. A third lock is on ``/locked/replaced.txt``, which is another inode now."""


def load_postgres(server, source):
    """Restore a dump into a new schema, and return its DSN."""
    dsn = server.new_schema()
    with server.connect(dsn) as connection:
        (schema,) = connection.execute("SELECT current_schema()").fetchone()
        dump = lzma.decompress((source / "postgres.sql.xz").read_bytes()).decode()
        connection.execute(
            dump.replace("CREATE SCHEMA callfs;", "")
            .replace(" callfs.", f" {schema}.")
            .replace("'callfs.", f"'{schema}.")
        )
    return dsn


def load_redis(server, source):
    """Replace the server's keys by those of a store with the default prefix."""
    server.command("FLUSHALL")
    for line in lzma.decompress((source / "redis.json.xz").read_bytes()).splitlines():
        server.command(*(word.encode("latin-1") for word in json.loads(line)))
