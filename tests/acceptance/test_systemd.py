"""The daemon as systemd runs it: what it tells, the socket that it is given, and what the unit forbids."""

import re
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from tests.acceptance.conftest import StartDaemon
from tests.acceptance.test_thumbnails import assert_decoder_is_restricted
from tests.support.daemon import START_SECONDS, Daemon
from tests.support.images import plain
from tests.support.ports import free_port
from tests.support.waiting import eventually

UNITS = Path(__file__).parents[2] / "etc" / "systemd"
LISTENING = """
import os, socket, sys
family = socket.AF_INET6 if sys.argv[1] == "::" else socket.AF_INET
listening = socket.create_server((sys.argv[1], int(sys.argv[2])), family=family)
os.dup2(listening.fileno(), 3)
os.set_inheritable(3, True)
os.environ |= {"LISTEN_PID": str(os.getpid()), "LISTEN_FDS": "1", "LISTEN_FDNAMES": "callfs.socket"}
os.execvp(sys.argv[3], sys.argv[3:])
"""


class Manager:
    """Stands in for systemd: hears what the daemon tells."""

    def __init__(self, path: Path) -> None:
        self.address = str(path)
        self.heard: list[str] = []
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._socket.bind(self.address)
        self._socket.setblocking(False)

    def hears(self, line: str) -> bool:
        """Whether a line was told by now."""
        self._listen()
        return line in self.heard

    def hears_part(self, text: str) -> bool:
        """Whether a line with this text in it was told by now."""
        self._listen()
        return any(text in line for line in self.heard)

    def _listen(self) -> None:
        with suppress(BlockingIOError):
            while True:
                self.heard += self._socket.recv(4096).decode().splitlines()

    def close(self) -> None:
        """Go away."""
        self._socket.close()


@pytest.fixture
def manager(tmp_path: Path) -> Iterator[Manager]:
    """A supervisor of the test's daemon."""
    manager = Manager(tmp_path / "notify")
    yield manager
    manager.close()


def test_told(start_daemon: StartDaemon, manager: Manager) -> None:
    """systemd hears of the readiness, of a reload and what came of it, of signs of life, and of the end."""
    environment = {"NOTIFY_SOCKET": manager.address, "WATCHDOG_USEC": "300000"}
    # The kernel keeps ten messages, and a start may take longer than as many signs of life.
    daemon = start_daemon(environment=environment, start=False).launch()
    eventually(lambda: manager.hears("STATUS=serving"), within_seconds=START_SECONDS, what="what the daemon does")
    assert manager.heard.index("WATCHDOG=1") < manager.heard.index("READY=1")
    manager.heard.clear()
    eventually(lambda: manager.hears("WATCHDOG=1"), what="a sign of life")
    daemon.config_path.write_text("auth: nothing")
    daemon.signal(signal.SIGHUP)
    eventually(lambda: manager.hears("READY=1"), what="the end of the reload")
    assert "RELOADING=1" in manager.heard
    assert any("the new one is invalid" in line for line in manager.heard)
    daemon.terminate()
    assert manager.hears("STOPPING=1")


def test_waiting(tmp_path: Path, manager: Manager) -> None:
    """Without its database server a daemon isn't started; the status says so, without the password."""
    dsn = f"postgresql://callfs:open-sesame@127.0.0.1:{free_port()}/callfs"
    settings = {"metadata_store": {"type": "postgres", "dsn": dsn}, "server": {"metadata_op_timeout": "1s"}}
    daemon = Daemon(tmp_path, settings, environment={"NOTIFY_SOCKET": manager.address})
    try:
        daemon.launch().wait_alive()
        eventually(lambda: manager.hears_part("waiting for the metadata store"), what="what is waited for")
        assert "READY=1" not in manager.heard
        assert "sesame" not in str(manager.heard)
        assert any(line.startswith("EXTEND_TIMEOUT_USEC=") for line in manager.heard)
    finally:
        daemon.close()


def test_socket(tmp_path: Path) -> None:
    """A node takes the socket that systemd has opened."""
    daemon = Daemon(tmp_path, {"server": {"listen_addr": "systemd:domain=INET:name=callfs.socket"}})
    daemon.wrapper = (sys.executable, "-c", LISTENING, daemon.host, str(daemon.port))
    try:
        daemon.start()
        daemon.client().stored("/f", b"x")
        assert daemon.terminate() in (0, -signal.SIGTERM)
    finally:
        daemon.close()


@pytest.mark.tools
def test_forbidden_system_calls(tmp_path: Path) -> None:
    """A node works with the system calls that the unit leaves it."""
    unit = UNITS / "callfs.service"
    daemon = Daemon(tmp_path, wrapper=(sys.executable, "-m", "tests.support.unit_sandbox", str(unit)))
    try:
        daemon.start()
        daemon.client().stored("/f", b"x" * 100_000)
        assert daemon.client().content("/f") == b"x" * 100_000
        assert daemon.client().delete("/f").status == 204
        assert daemon.client().get(daemon.client().stored("/picture", plain()), "thumbnail=320").status == 200
        assert_decoder_is_restricted(daemon)
    finally:
        daemon.close()


@pytest.mark.tools
@pytest.mark.parametrize("name", ["callfs.service", "callfs-backup.service", "callfs-sync@.service"])
def test_exposure(name: str) -> None:
    """systemd rates the exposure of the service below 2."""
    command = ["systemd-analyze", "security", "--offline=true", "--threshold=19", str(UNITS / name)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.tools
def test_units(tmp_path: Path) -> None:
    """systemd knows each setting of the units."""
    for name in (each.name for each in UNITS.iterdir()):
        # The program isn't installed here.
        text = (UNITS / name).read_text()
        text = re.sub(r"/usr/lib/callfs/bin/\w+", "/bin/true", text)
        (tmp_path / name).write_text(text)
    command = ["systemd-analyze", "verify", "--man=no", *map(str, sorted(tmp_path.iterdir()))]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stderr) == (0, "")
