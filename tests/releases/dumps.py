"""Turns directories, PostgreSQL schemas and Redis databases into compressed files."""

import json
import lzma
import socket
import subprocess
import sys
import tempfile

from tests.support.postgres import binaries

_MIN_TRACE_LENGTH = 5
"""Shorter strings occur in random data by chance."""


def check_anonymous(name, data):
    """Exit if data has a path or the host name of this machine."""
    for trace in (f"{tempfile.gettempdir()}/", f"{sys.prefix}/", socket.gethostname()):
        if len(trace) >= _MIN_TRACE_LENGTH and (at := data.find(trace.encode())) >= 0:
            sys.exit(f"{name} contains {trace!r}; change the step that stored {data[max(0, at - 80) : at + 80]!r}")


def remove_own_path(directory):
    """Remove a directory's path from the nodes' records of their backups, which name those by absolute paths."""
    for record in directory.glob("*/root/.*"):
        record.write_text(record.read_text().replace(str(directory), ""))


def save(path, data):
    """Write a compressed file."""
    check_anonymous(path.name, data)
    path.write_bytes(lzma.compress(data, preset=7))


def dump_files(directory, patterns):
    """Return a tar archive of the matching entries, with their hard links and blob labels."""
    members = sorted(path.relative_to(directory) for each in patterns for path in directory.glob(each))
    options = ["--xattrs", "--xattrs-include=user.*", "--sort=name", "--numeric-owner", "--owner=0", "--group=0"]
    options += [
        "--pax-option=delete=atime,delete=ctime",
        "--exclude=*-shm",
        "--exclude=*lock",
        "--exclude=*reserve",
    ]
    return subprocess.check_output(["tar", "-c", *options, *members], cwd=directory)


def dump_postgres(server):
    """Return the statements that create the schema ``callfs``."""
    options = ["--inserts", "--no-owner", "--schema=callfs"]
    lines = subprocess.check_output([binaries() / "pg_dump", *options, server.dsn()]).splitlines(keepends=True)
    return b"".join(line for line in lines if not line.startswith((b"--", b"\\")))


def dump_redis(server):
    """Return the commands that create the permanent keys, as lines of JSON."""
    with socket.create_connection(("127.0.0.1", server.port)) as connection, connection.makefile("rwb") as wire:
        keys = sorted(key for key in ask(wire, b"KEYS", b"*") if ask(wire, b"TTL", key) == b"-1")
        lines = [json.dumps([word.decode("latin-1") for word in recreate(wire, key)]) for key in keys]
    return "\n".join(lines).encode() + b"\n"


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
