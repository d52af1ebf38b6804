"""A real PgBouncer from Debian's package, before a PostgreSQL server of the tests."""

import os
import shutil
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from tests.support.ports import free_port
from tests.support.postgres import PASSWORD, PostgresServer
from tests.support.waiting import eventually


@contextmanager
def pgbouncer(server: PostgresServer, dbname: str, **settings: object) -> Iterator[str]:
    """
    One pooler for the time of a block.

    :param dbname: the server's database that it leads to.
    :param settings: of its section ``pgbouncer``.
    :return: the DSN that leads to it.
    """
    program = shutil.which("pgbouncer", path=f"{os.environ.get('PATH', '')}:/usr/sbin")
    if program is None:
        raise AssertionError("pgbouncer is missing: apt-get install pgbouncer")
    port = free_port()
    folder = Path(tempfile.mkdtemp(prefix="callfs-pgbouncer-"))
    place = f"host=127.0.0.1 port={server.port} dbname={dbname} user=callfs password={PASSWORD}"
    options = {
        "listen_addr": "127.0.0.1",
        "listen_port": port,
        "auth_type": "any",
        "unix_socket_dir": "",
    } | settings
    lines = ["[databases]", f"pooled = {place}", "[pgbouncer]", *(f"{key} = {options[key]}" for key in options)]
    (folder / "pgbouncer.ini").write_text("\n".join(lines) + "\n")
    folder.chmod(0o755)
    user = ["-u", "nobody"] if os.geteuid() == 0 else []  # it refuses to be root
    with (folder / "log").open("wb") as log:
        process = subprocess.Popen([program, *user, str(folder / "pgbouncer.ini")], stdout=log, stderr=log)
    try:
        eventually(lambda: _listens(port), what="an answer of PgBouncer")
        yield f"host=127.0.0.1 port={port} user=callfs dbname=pooled"
    finally:
        process.kill()
        process.wait(10)
        shutil.rmtree(folder, ignore_errors=True)


def _listens(port: int) -> bool:
    with suppress(OSError), socket.create_connection(("127.0.0.1", port), timeout=1):
        return True
    return False
