"""OpenSSH's server on loopback, as a reference for the behavior and the speed of SFTP."""

import os
import pwd
import shutil
import socket
import subprocess
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.support.forking import die_with_parent
from tests.support.ports import free_port
from tests.support.waiting import eventually

_CONFIGURATION = """\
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
class Sshd:
    """A running sshd, with the private key of its only user and an empty directory for files."""

    pid: int
    port: int
    host_key: str
    user: str
    identity: Path
    files: Path


@contextmanager
def running_sshd(directory):
    """Run sshd in an empty directory. It accepts only the current user, with a new key."""
    program = find_sshd()
    assert program, "sshd is missing: install it with 'apt-get install openssh-server'"
    port, host_key, identity = free_port(), new_key(directory / "host_key"), new_key(directory / "identity")
    configuration, files, log = directory / "sshd_config", directory / "files", directory / "sshd.log"
    configuration.write_text(_CONFIGURATION.format(port=port, host_key=host_key, identity=identity))
    files.mkdir()
    if os.geteuid() == 0:  # sshd then needs this empty directory, which is otherwise created by its service
        Path("/run/sshd").mkdir(mode=0o755, exist_ok=True)
    command = [program, "-D", "-E", log, "-f", configuration]
    # OpenSSH 9.8 and later block an address whose connections end before they sign in.
    without_penalties = [*command, "-oPerSourcePenalties=no"]
    if subprocess.run([*without_penalties, "-t"], capture_output=True).returncode == 0:
        command = without_penalties

    def is_listening():
        assert child.poll() is None, log.read_text()
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with subprocess.Popen(command, preexec_fn=die_with_parent) as child:
        try:
            eventually(is_listening, what="a listening sshd")
            yield Sshd(child.pid, port, public_key(host_key), pwd.getpwuid(os.geteuid()).pw_name, identity, files)
        finally:
            child.terminate()


def find_sshd():
    """Return the absolute path of sshd, or ``None``."""
    return shutil.which("sshd") or shutil.which("/usr/sbin/sshd")


def new_key(path):
    """Create a private key file and its ``.pub`` file, and return the path."""
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", "test", "-f", path], check=True)
    return path


def public_key(private_key):
    return private_key.with_suffix(".pub").read_text().strip()
