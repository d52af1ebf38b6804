"""The SFTP clients. They run with their defaults, except for shorter delays between retries."""

import shlex
import shutil
import subprocess
from contextlib import closing, contextmanager
from pathlib import Path

import paramiko

from tests.interruptions.clients import DIRECTIONS, STALL_SECONDS, Client, Result
from tests.support.npm import node_modules
from tests.support.sftp import Sftp, trusting_options
from tests.support.waiting import eventually

_SSH2_VERSION = "2.0.0"
_SSH2_PROGRAM = """
const [port, username, identity, method, source, target] = process.argv.slice(1);
const client = new (require("ssh2").Client)();
process.exitCode = 1;
client.on("ready", () => client.sftp((error, sftp) => {
  if (error) throw error;
  sftp[method](source, target, (error) => {
    if (error) throw error;
    process.exitCode = 0;
    client.end();
  });
}));
client.connect({host: "127.0.0.1", port, username, privateKey: require("fs").readFileSync(identity)});
"""


def _login(transfer):
    return f"{transfer.server.user}@127.0.0.1"


def _operands(transfer, prefix=""):
    """Return the source and the destination, with a prefix before the remote one."""
    local, remote = str(transfer.local), prefix + transfer.remote
    return (local, remote) if transfer.is_upload else (remote, local)


def _verb(transfer):
    return "put" if transfer.is_upload else "get"


def _batch(transfer):
    """Return the command for ``sftp`` and ``psftp``."""
    prefix = "re" if transfer.resumes else ""
    return f"{prefix}{_verb(transfer)} {' '.join(_operands(transfer))}\n"


def _openssh_options(transfer):
    server = transfer.server
    return trusting_options(("127.0.0.1", transfer.port), server.host_keys, transfer.home, server.identity)


def _run_putty(transfer, program, *arguments):
    key = transfer.server.identity.with_suffix(".ppk")
    if not key.exists():
        assert transfer.run("puttygen", transfer.server.identity, "-o", key).status == 0
    host_keys = [word for line in transfer.server.host_keys for word in ("-hostkey", line.split()[1])]
    options = ["-batch", "-noagent", "-P", transfer.port, "-i", key, *host_keys]
    # PuTTY 0.78 can spin forever if any server closes the connection during an upload. Its user would kill it.
    return transfer.run("prlimit", "--cpu=5", program, *options, *arguments)


def _run_lftp(transfer, setting, ssh="ssh"):
    source, target = _operands(transfer)
    script = [
        f"set sftp:connect-program '{ssh} -a -x {shlex.join(_openssh_options(transfer))}'",
        "set net:reconnect-interval-base 0",
        "set xfer:clobber on",
        setting,
        f"open -u {transfer.server.user}, sftp://127.0.0.1:{transfer.port}",
        f"{_verb(transfer)} {'-c' if transfer.resumes else ''} {source} -o {target}",
    ]
    return transfer.run("lftp", "--norc", "-c", "; ".join(script))


def _lftp(transfer):
    # After a reconnection to any server, lftp 4.9.2 can close the file early. It continues after this timeout.
    return _run_lftp(transfer, "set net:timeout 5")


def _lftp_once(transfer):
    """Run lftp so that it cannot reconnect. Otherwise it would never need a second run with ``-c``."""
    script = transfer.home / "ssh-once"
    script.write_text('rm "$0"; exec ssh "$@"')
    return _run_lftp(transfer, "set net:max-retries 1", ssh=f"sh {script}")


def _curl(transfer):
    options = ["--silent", "--show-error", "--insecure", "--key", transfer.server.identity]
    if transfer.resumes:
        options += ["-C", "-"]
    url = f"sftp://{_login(transfer)}:{transfer.port}{transfer.remote}"
    return transfer.run("curl", *options, "-T" if transfer.is_upload else "-o", transfer.local, url)


def _sftp(transfer):
    return transfer.run("sftp", *_openssh_options(transfer), "-b", "-", _login(transfer), stdin=_batch(transfer))


def _scp(transfer):
    return transfer.run("scp", *_openssh_options(transfer), *_operands(transfer, f"{_login(transfer)}:"))


def _psftp(transfer):
    (transfer.home / "batch").write_text(_batch(transfer))
    return _run_putty(transfer, "psftp", "-b", "batch", _login(transfer))


def _pscp(transfer):
    return _run_putty(transfer, "pscp", "-q", *_operands(transfer, f"{_login(transfer)}:"))


def _rclone(transfer):
    server = transfer.server
    remote = f":sftp,host=127.0.0.1,port={transfer.port},user={server.user},key_file={server.identity}:"
    return transfer.run("rclone", "copyto", *_operands(transfer, remote))


def _ssh2(transfer):
    server, method = transfer.server, f"fast{_verb(transfer).title()}"
    arguments = (transfer.port, server.user, server.identity, method, *_operands(transfer))
    environment = {"NODE_PATH": str(node_modules(_SSH2_VERSION, "ssh2"))}
    return transfer.run("node", "-e", _SSH2_PROGRAM, *arguments, environment=environment)


def paramiko_session(transfer):
    key = paramiko.Ed25519Key.from_private_key_file(transfer.server.identity)
    return closing(Sftp.connect(("127.0.0.1", transfer.port), transfer.server.user, key))


def _paramiko(transfer):
    try:
        with paramiko_session(transfer) as session:
            getattr(session, _verb(transfer))(*_operands(transfer))
    except TimeoutError:
        raise  # a stall is not a clear error
    except (OSError, EOFError, paramiko.SSHException, paramiko.SFTPError) as error:
        return Result(1, repr(error))
    return Result(0)


@contextmanager
def sshfs_mount(transfer):
    """Mount the server's directory with ``-o reconnect``, and yield the mount point."""
    assert shutil.which("sshfs"), "sshfs is missing: install it with 'make servers'"
    mount, remote = transfer.home / "mount", f"{_login(transfer)}:{transfer.server.directory}"
    mount.mkdir(exist_ok=True)
    # With -s, sshfs sends its requests in the order of the system calls.
    command = ["sshfs", "-f", "-s", *_openssh_options(transfer), "-o", "reconnect,delay_connect", remote, mount]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL) as sshfs:
        try:
            eventually(lambda: f" {mount} " in Path("/proc/self/mounts").read_text(), what="the mount")
            yield mount
        finally:
            transfer.run("fusermount3", "-uz", mount)
            try:
                sshfs.wait(STALL_SECONDS)
            finally:
                sshfs.kill()


def _sshfs(transfer):
    with sshfs_mount(transfer) as mount:
        operands = [transfer.local, mount / transfer.name]
        result = transfer.run("cp", *(operands if transfer.is_upload else reversed(operands)))
        transfer.run("ls", mount)  # close(2) returns before the server has closed the file
    return result


def _resumes_the_old_file(case):
    # A download may not touch the local file before its first bytes arrive, and lftp restores it after a failure.
    return case.resumes and case.old_size is not None and (case.moment == "before" or case.direction == "download")


def _resuming(name, run):
    failures = {"resuming continues the old file if the first run left that untouched": _resumes_the_old_file}
    return Client(name, run, resumable=DIRECTIONS, known_failures=failures)


LFTP = Client("lftp", _lftp)
LFTP_ONCE = _resuming("lftp-once", _lftp_once)
CURL = _resuming("curl", _curl)
SFTP = _resuming("sftp", _sftp)
SCP = Client("scp", _scp)
PSFTP = _resuming("psftp", _psftp)
PSCP = Client("pscp", _pscp)
RCLONE = Client("rclone", _rclone)
SSH2 = Client("ssh2", _ssh2)
PARAMIKO = Client("paramiko", _paramiko)
SSHFS = Client("sshfs", _sshfs)

CLIENTS = (LFTP, LFTP_ONCE, CURL, SFTP, SCP, PSFTP, PSCP, RCLONE, SSH2, PARAMIKO, SSHFS)
