"""A real PostgreSQL server from Debian's packages, on a free port, in a temporary folder."""

import atexit
import contextlib
import hashlib
import hmac
import os
import pwd
import shutil
import signal
import subprocess
import tempfile
from base64 import b64encode
from collections.abc import Iterator, Mapping
from functools import cache
from itertools import count
from pathlib import Path
from typing import Any

import psycopg

from tests.support.mounts import SmallDisk
from tests.support.ports import free_port
from tests.support.waiting import eventually

PASSWORD = "correct-horse-battery-staple"


class PostgresMissing(RuntimeError):
    """The server isn't installed."""


def binaries() -> Path:
    """
    Where the server's programs are, the newest version.

    :raises PostgresMissing: nowhere.
    """
    found = [path.parent for path in Path("/usr/lib/postgresql").glob("*/bin/initdb")]
    if not found:
        on_path = shutil.which("initdb")
        if on_path is None:
            raise PostgresMissing(
                "these tests need a PostgreSQL server. Install it with: apt-get install postgresql"
            )
        return Path(on_path).parent
    return max(found, key=lambda folder: int(folder.parent.name))


class PostgresServer:
    """
    A server of one's own.

    :param durable: whether it forces its log to the disk, as it does everywhere but in tests.
    :param disk: a file system that only it sees, at the same place.
    :param settings: what differs from the defaults.
    """

    def __init__(self, durable: bool = False, disk: SmallDisk | None = None, **settings: object) -> None:
        self.port = free_port()
        self._disk = disk
        self._binaries = binaries()
        self._settings = {
            "fsync": durable,
            "synchronous_commit": durable,
            "full_page_writes": durable,
            "max_connections": 60,
            "shared_buffers": "32MB",
            "autovacuum": False,
            "unix_socket_directories": "",
            "listen_addresses": "127.0.0.1",
            "port": self.port,
        } | settings
        self.folder = Path(tempfile.mkdtemp(prefix="callfs-postgres-"))
        self._user = self._owner()
        if disk is not None and self._user:
            os.chown(disk.inside, self._user["user"], self._user["group"])
        self._process: subprocess.Popen[bytes] | None = None
        self._schemas = count(1)
        self._initialise()

    def _owner(self) -> Mapping[str, Any]:
        """initdb refuses root: then an unprivileged user runs the server."""
        if os.geteuid() != 0:
            return {}
        entry = pwd.getpwnam("nobody")
        os.chown(self.folder, entry.pw_uid, entry.pw_gid)
        return {"user": entry.pw_uid, "group": entry.pw_gid, "extra_groups": []}

    def _run(self, program: str, *arguments: str) -> None:
        subprocess.run(
            [self._binaries / program, *arguments], check=True, capture_output=True, cwd=self.folder, **self._user
        )

    def _initialise(self) -> None:
        """Copy an empty database cluster, which is several times as fast as creating one."""
        subprocess.run(["cp", "-a", _template().data, self.data], check=True)

    def _initdb(self) -> None:
        password = self.folder / "password"
        password.write_text(_scram_verifier(PASSWORD))
        password.chmod(0o644)
        # The locale sorts otherwise than bytes do: what relies on bytes has to say so itself.
        version = int(self._binaries.parent.name) if self._binaries.parent.name.isdigit() else 0
        collation = ("--locale-provider", "icu", "--icu-locale", "en-US") if version >= 15 else ()
        self._run(
            *("initdb", "-D", str(self.data), "-U", "callfs", "--pwfile", str(password)),
            *("-A", "scram-sha-256", "-E", "UTF8", "--no-sync", "--locale", "C.UTF-8", *collation),
        )

    @property
    def data(self) -> Path:
        """The data folder."""
        return self.folder / "data"

    @property
    def log(self) -> Path:
        """What the server writes about itself."""
        return self.folder / "log"

    def dsn(self, **parameters: object) -> str:
        """What leads to it."""
        words = {"host": "127.0.0.1", "port": self.port, "user": "callfs", "dbname": "postgres"}
        words |= {"password": PASSWORD} | parameters
        return " ".join(f"{key}='{value}'" for key, value in words.items())

    def new_schema(self) -> str:
        """What leads to an empty schema."""
        name = f"store_{next(self._schemas)}"
        self.execute(f"CREATE SCHEMA {name}")
        return self.dsn(options=f"-csearch_path={name}")

    def connect(self, dsn: str | None = None) -> psycopg.Connection[Any]:
        """A connection that commits by itself."""
        return psycopg.connect(dsn or self.dsn(), autocommit=True)

    def execute(self, statement: str, *parameters: object) -> list[Any]:
        """Run one statement; its rows, if it has any."""
        with self.connect() as connection:
            cursor = connection.execute(statement, parameters or None)
            return cursor.fetchall() if cursor.description else []

    def start(self) -> None:
        """Run it, and wait until it takes connections."""
        options = [f"-c{key}={_text(value)}" for key, value in self._settings.items()]
        with self.log.open("ab") as log:
            self._process = subprocess.Popen(
                [*self._entering(), self._binaries / "postgres", "-D", str(self.data), *options],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=self.folder,
                start_new_session=True,
                **(self._user if self._disk is None else {}),
            )
        eventually(self._answers, within_seconds=30, what="an answer of PostgreSQL")

    def _entering(self) -> list[str]:
        """The command that puts the server where its disk is, and there makes it anybody but root."""
        if self._disk is None:
            return []
        if not self._user:
            return [*self._disk.wrapper, "unshare", "--user", "--map-user=1000", "--map-group=1000"]
        ids = (f"--reuid={self._user['user']}", f"--regid={self._user['group']}")
        return [*self._disk.wrapper, "setpriv", *ids, "--clear-groups"]

    def _answers(self) -> bool:
        assert self._process is not None
        assert self._process.poll() is None, self.log.read_text()[-2000:]
        try:
            self.execute("SELECT 1")
        except psycopg.OperationalError:
            return False
        return True

    def processes(self) -> list[int]:
        """The server's own process and those that it started for its connections and chores."""
        assert self._process is not None
        return [self._process.pid, *_children(self._process.pid)]

    def _signal(self, number: int) -> None:
        for pid in self.processes():
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)

    def pause(self) -> None:
        """Stop all of it where it is; connections stay, nothing answers."""
        self._signal(signal.SIGSTOP)

    def resume(self) -> None:
        """Go on."""
        self._signal(signal.SIGCONT)

    def kill(self) -> None:
        """``kill -9`` for every process at once, as when the machine loses power."""
        if self._process is not None:
            self._signal(signal.SIGKILL)
            self._process.wait()
            self._process = None

    def restart(self) -> None:
        """Kill it and start it again, on the same port."""
        self.kill()
        self.start()

    def configure(self, **settings: object) -> None:
        """Change settings of a running server that a reload is enough for; connections from before are ended."""
        with self.connect() as connection:
            for key, value in settings.items():
                connection.execute(f"ALTER SYSTEM SET {key} = '{_text(value)}'")
            connection.execute("SELECT pg_reload_conf()")

        def known() -> bool:
            return all(self.execute(f"SHOW {key}") == [(_text(value),)] for key, value in settings.items())

        eventually(known, what="the new settings")
        self.cut_connections()

    def cut_connections(self) -> None:
        """``pg_terminate_backend`` for everybody's connections."""
        self.execute(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity "
            "WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()"
        )

    def close(self) -> None:
        """End it and remove its folder."""
        if self._process is not None:
            self.resume()
        self.kill()
        shutil.rmtree(self.folder, ignore_errors=True)


class Standby(PostgresServer):
    """
    A streaming standby, created from a base backup of a running server. See :func:`standby_of`.

    :param settings: what differs from the primary's settings.
    """

    def __init__(self, primary: PostgresServer, **settings: object) -> None:
        self.primary = primary
        inherited = {key: value for key, value in primary._settings.items() if key != "port"}
        super().__init__(**(inherited | settings))

    @property
    def name(self) -> str:
        """The name by which the primary knows it."""
        return f"standby_{self.port}"

    def _initialise(self) -> None:
        self._run(
            *("pg_basebackup", "-D", str(self.data), "-d", self.primary.dsn(application_name=self.name)),
            *("--write-recovery-conf", "--checkpoint=fast", "--no-sync", "--no-manifest"),
        )

    def _replication_state(self) -> list[Any]:
        query = "SELECT state, sync_state FROM pg_stat_replication WHERE application_name = %s"
        return self.primary.execute(query, self.name)

    def make_synchronous(self) -> None:
        """Make the primary's commits wait for this standby. This ends the primary's connections."""
        self.primary.configure(synchronous_standby_names=self.name)
        eventually(lambda: self._replication_state() == [("streaming", "sync")], what="synchronous replication")

    def catch_up(self) -> None:
        """Wait until it has replayed everything that the primary has committed durably."""
        [(position,)] = self.primary.execute("SELECT pg_current_wal_flush_lsn()::text")
        query = "SELECT pg_last_wal_replay_lsn() >= %s::pg_lsn"
        eventually(lambda: self.execute(query, position) == [(True,)], what="the standby's replay")

    def fall_behind(self) -> None:
        """Catch up and then stop replicating, so that a promotion loses all later commits."""
        self.catch_up()
        self.configure(primary_conninfo="")
        eventually(lambda: not self._replication_state(), what="the end of replication")

    def promote(self) -> None:
        """Make it a primary, and wait until it accepts writes. The old primary is not stopped."""
        assert self.execute("SELECT pg_promote()") == [(True,)]

    def failover_dsn(self, **parameters: object) -> str:
        """Return a connection string that leads to whichever of the two servers accepts writes."""
        hosts = {"host": "127.0.0.1,127.0.0.1", "port": f"{self.primary.port},{self.port}"}
        return self.dsn(**(hosts | {"target_session_attrs": "read-write"} | parameters))


@contextlib.contextmanager
def standby_of(primary: PostgresServer, synchronous: bool = False) -> Iterator[Standby]:
    """Run a standby for the time of a block. To fail over, call ``primary.kill()`` and ``standby.promote()``."""
    standby = Standby(primary)
    try:
        standby.start()
        if synchronous:
            standby.make_synchronous()
        yield standby
    finally:
        standby.close()


class BaseBackup(Standby):
    """A base backup for a point-in-time restore. The primary's own log serves as the archive."""

    def restore_to(self, moment: str) -> None:
        """End the primary, and start a new one with the commits up to a time on the primary's clock."""
        self.primary.kill()
        (self.data / "standby.signal").rename(self.data / "recovery.signal")
        self._settings |= {
            "restore_command": f"cp {self.primary.data}/pg_wal/%f %p",
            "recovery_target_time": moment,
            "recovery_target_action": "promote",
        }
        self.start()
        eventually(lambda: self.execute("SELECT pg_is_in_recovery()") == [(False,)], what="the end of the restore")


def base_backup_of(primary: PostgresServer) -> contextlib.closing[BaseBackup]:
    """Keep a base backup for the time of a block."""
    return contextlib.closing(BaseBackup(primary))


def _scram_verifier(password: str) -> str:
    """Return the stored form of a password with one iteration. The default costs each connection milliseconds."""
    salt = os.urandom(16)
    salted = hashlib.pbkdf2_hmac("sha256", password.encode(), salt, 1)
    client, server = (hmac.digest(salted, name, "sha256") for name in (b"Client Key", b"Server Key"))
    fields = (b64encode(each).decode() for each in (salt, hashlib.sha256(client).digest(), server))
    return "SCRAM-SHA-256$1:{}${}:{}".format(*fields)


def _text(value: object) -> str:
    return {True: "on", False: "off"}.get(value, str(value)) if isinstance(value, bool) else str(value)


def _children(pid: int) -> list[int]:
    found = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
    return [int(child) for child in found]


_SERVERS: list[PostgresServer] = []


class _Template(PostgresServer):
    """The empty database cluster that servers copy. It is never started."""

    _initialise = PostgresServer._initdb


@cache
def _template() -> _Template:
    template = _Template()
    atexit.register(template.close)
    return template


@cache
def shared_server() -> PostgresServer:
    """The server that tests share, each in a schema of its own, for as long as the tests run."""
    server = PostgresServer()
    _SERVERS.append(server)
    server.start()
    return server


@cache
def harried_server() -> PostgresServer:
    """A durable server that tests share which kill, stop and cut it, and leave it running as it was."""
    server = PostgresServer(durable=True, max_connections=20, superuser_reserved_connections=1)
    _SERVERS.append(server)
    server.start()
    return server


def end_shared_servers() -> None:
    """At the end of the run."""
    while _SERVERS:
        _SERVERS.pop().close()
    shared_server.cache_clear()
    harried_server.cache_clear()


@contextlib.contextmanager
def running(**options: Any) -> Iterator[PostgresServer]:
    """A server for the time of a block."""
    server = PostgresServer(**options)
    try:
        server.start()
        yield server
    finally:
        server.close()
