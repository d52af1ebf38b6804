"""Starts CallFS, a minimal Conch server and OpenSSH's sshd on loopback, and drives them with OpenSSH's ``sftp``."""

from __future__ import annotations

import contextlib
import os
import pwd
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

_ALGORITHMS = ("-oCiphers=aes128-ctr", "-oMACs=hmac-sha2-256", "-oCompression=no")
_SSHD = """\
ListenAddress 127.0.0.1:{port}
HostKey "{host_key}"
AuthorizedKeysFile "{identity}.pub"
AuthenticationMethods publickey
PidFile none
UsePAM no
# The temporary directory is writable by everyone.
StrictModes no
DisableForwarding yes
Subsystem sftp internal-sftp
ForceCommand internal-sftp
"""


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
        assert self._client.stdin is not None
        assert self._client.stdout is not None
        line = " ".join([command, *(f'"{path}"' for path in paths)])
        cpu_before, started = cpu_seconds(self._server_pid), time.perf_counter()
        print(f"@{line}\n@lpwd", file=self._client.stdin, flush=True)
        output = []
        for reply in self._client.stdout:
            if reply.startswith("Local working directory"):
                return Cost(time.perf_counter() - started, cpu_seconds(self._server_pid) - cpu_before)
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
def callfs(directory: Path, settings: Mapping[str, Any]) -> Iterator[tuple[Daemon, SftpServer]]:
    """Run a node that serves SFTP in a new directory."""
    with daemon(directory, {**settings, **sftp_settings()}) as (node, _):
        identity = _new_key(directory / "identity")
        with Client(node.origin, node.keys[USER]) as client:
            client.create_key(ssh_public_key=_public_key(identity))
        yield node, SftpServer(node.pid, [*openssh_options(node, directory, identity), f"{USER}@{node.host}"])


@contextlib.contextmanager
def conch(directory: Path) -> Iterator[SftpServer]:
    """Run :mod:`benchmarks.conch_server` in a new directory."""
    port, host_key, identity, arguments = _prepare(directory, USER)
    command = (sys.executable, "-m", "benchmarks.conch_server", str(port), str(host_key), USER, f"{identity}.pub")
    with process(*command, port=port) as (pid, _):
        yield SftpServer(pid, arguments, keeps_content=False)


@contextlib.contextmanager
def sshd(directory: Path) -> Iterator[SftpServer]:
    """Run sshd in a new directory. It accepts only the current user, with a new key."""
    port, host_key, identity, arguments = _prepare(directory, pwd.getpwuid(os.geteuid()).pw_name)
    configuration, files = directory / "sshd_config", directory / "files"
    configuration.write_text(_SSHD.format(port=port, host_key=host_key, identity=identity))
    files.mkdir()
    if os.geteuid() == 0:  # sshd then needs this empty directory, which is otherwise created by its service
        Path("/run/sshd").mkdir(mode=0o755, exist_ok=True)
    with process(find_sshd(), "-D", "-e", "-f", str(configuration), port=port) as (pid, _):
        yield SftpServer(pid, arguments, str(files))


def find_sshd() -> str:
    """Return the absolute path of sshd, or exit if OpenSSH is not installed."""
    path = shutil.which("sshd") or shutil.which("/usr/sbin/sshd")
    if path is None or shutil.which("sftp") is None:
        raise SystemExit("the SFTP benchmarks need OpenSSH: apt-get install -y openssh-client openssh-server")
    return path


def _prepare(directory: Path, user: str) -> tuple[int, Path, Path, list[str]]:
    """Create a server's directory. Return a port, a host key, a user's key and the arguments for ``sftp``."""
    directory.mkdir()
    port, host_key, identity = free_port(), _new_key(directory / "host_key"), _new_key(directory / "identity")
    options = trusting_options(("127.0.0.1", port), [_public_key(host_key)], directory, identity)
    return port, host_key, identity, [*options, f"{user}@127.0.0.1"]


def _new_key(path: Path) -> Path:
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", "benchmark", "-f", path], check=True)
    return path


def _public_key(private_key: Path) -> str:
    return private_key.with_suffix(".pub").read_text().strip()
