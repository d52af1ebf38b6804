"""Starts CallFS, a minimal Conch server and OpenSSH's sshd on loopback, and drives them with OpenSSH's ``sftp``."""

import contextlib
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from benchmarks.clients import UnexpectedResponse
from benchmarks.servers import USER, daemon, process
from benchmarks.wrk import cpu_seconds
from callfs.client import Client
from tests.support.daemon import Daemon
from tests.support.ports import free_port
from tests.support.sftp import openssh_options, sftp_settings, trusting_options
from tests.support.sshd import find_sshd, new_key, public_key, running_sshd

_ALGORITHMS = ("-oCiphers=aes128-ctr", "-oMACs=hmac-sha2-256", "-oCompression=no")


@dataclass(frozen=True)
class Cost:
    """The elapsed time of a command, and the CPU time of the server's processes for it."""

    seconds: float
    cpu_seconds: float


class Session:
    """A running ``sftp``. Its connection outlasts a command, because sshd's processes end with the connection."""

    def __init__(self, client: subprocess.Popen[str], server_pid: int) -> None:
        self._client = client
        self._server_pid = server_pid

    def run(self, command: str, *paths: Path | str) -> Cost:
        """
        Run a command and wait for its end.

        :raises UnexpectedResponse: the command failed, which ends ``sftp`` in batch mode.
        """
        line = " ".join([command, *(f'"{path}"' for path in paths)])
        cpu_before, started = cpu_seconds(self._server_pid), time.perf_counter()
        self.output_of(line)
        return Cost(time.perf_counter() - started, cpu_seconds(self._server_pid) - cpu_before)

    def output_of(self, line: str) -> list[str]:
        """Run a command line like :meth:`run`, and return its output."""
        assert self._client.stdin is not None
        assert self._client.stdout is not None
        print(f"@{line}\n@lpwd", file=self._client.stdin, flush=True)
        output: list[str] = []
        for reply in self._client.stdout:
            if reply.startswith("Local working directory"):
                return output
            output.append(reply)
        raise UnexpectedResponse(f"sftp failed at {line}: {''.join(output[-10:])}")


@dataclass(frozen=True)
class SftpServer:
    """
    A running SFTP server.

    :param arguments: the arguments with which ``sftp`` signs in.
    :param root: the remote directory for the benchmark's files, without a trailing slash.
    :param keeps_content: false if the server returns zeros for what was written.
    """

    pid: int
    arguments: Sequence[str]
    root: str = ""
    keeps_content: bool = True

    @contextlib.contextmanager
    def session(self) -> Iterator[Session]:
        """Sign in, and yield the session once it is ready."""
        command = ["sftp", "-b", "-", *_ALGORITHMS, *self.arguments]
        pipe = subprocess.PIPE
        with subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=subprocess.STDOUT, text=True) as client:
            session = Session(client, self.pid)
            session.run("pwd")
            yield session

    @contextlib.contextmanager
    def mounted(self, directory: Path, options: str) -> Iterator[Path]:
        """Mount the server with ``sshfs`` on a new directory."""
        if shutil.which("sshfs") is None:
            raise SystemExit("this benchmark needs sshfs: apt-get install -y sshfs")
        directory.mkdir()
        *arguments, login = self.arguments
        subprocess.run(["sshfs", "-o", options, *arguments, f"{login}:{self.root}/", directory], check=True)
        try:
            yield directory
        finally:
            subprocess.run(["fusermount3", "-uz", directory], check=True)


@contextlib.contextmanager
def callfs(
    directory: Path, settings: Mapping[str, Any], environment: dict[str, str] | None = None
) -> Iterator[tuple[Daemon, SftpServer]]:
    """Run a node that serves SFTP in a new directory."""
    with daemon(directory, {**settings, **sftp_settings()}, environment) as (node, _):
        identity = new_key(directory / "identity")
        with Client(node.origin, node.keys[USER]) as client:
            client.create_key(ssh_public_key=public_key(identity))
        yield node, SftpServer(node.pid, [*openssh_options(node, directory, identity), f"{USER}@{node.host}"])


@contextlib.contextmanager
def conch(directory: Path) -> Iterator[SftpServer]:
    """Run :mod:`benchmarks.conch_server` in a new directory."""
    directory.mkdir()
    port, host_key, identity = free_port(), new_key(directory / "host_key"), new_key(directory / "identity")
    options = trusting_options(("127.0.0.1", port), [public_key(host_key)], directory, identity)
    command = (sys.executable, "-m", "benchmarks.conch_server", str(port), str(host_key), USER, f"{identity}.pub")
    with process(*command, port=port) as (pid, _):
        yield SftpServer(pid, [*options, f"{USER}@127.0.0.1"], keeps_content=False)


@contextlib.contextmanager
def sshd(directory: Path) -> Iterator[SftpServer]:
    """Run sshd in a new directory. It accepts only the current user, with a new key."""
    directory.mkdir()
    with running_sshd(directory) as server:
        options = trusting_options(("127.0.0.1", server.port), [server.host_key], directory, server.identity)
        yield SftpServer(server.pid, [*options, f"{server.user}@127.0.0.1"], str(server.files))


def require_openssh() -> None:
    """Exit if OpenSSH is not installed."""
    if find_sshd() is None or shutil.which("sftp") is None:
        raise SystemExit("the SFTP benchmarks need OpenSSH: apt-get install -y openssh-client openssh-server")
