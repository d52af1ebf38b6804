"""
A disposable machine that runs the manual's commands unchanged, with their real paths, ports, users and host names.

The machine is a root shell in its own mount, PID and network namespaces. Its file system is a copy-on-write view of
this one, and its network has no route to the outside. ``machine_bin`` replaces the commands that need systemd or a
package repository. Everything ends with the shell. Requires root.

The imports of ``callfs`` and ``twistd`` cost more than their work, so these programs are forked; see
:mod:`tests.support.machine_forks`.
"""

import os
import select
import shlex
import subprocess
import sys
from pathlib import Path

import yaml

from tests import tiers
from tests.support.daemon import merged
from tests.support.forking import DIE_WITH_PARENT, PRELOADED, shared_server
from tests.support.manual import ROOT
from tests.support.namespaces import Namespace, RoutedClient
from tests.support.procfs import children
from tests.support.waiting import eventually

CONFIG = "/etc/callfs/config.yaml"
TIMEOUT_SECONDS = 120

_PRELOADED = (*PRELOADED, "tests.support.machine_imports")

_BOOT = r"""
mount -t tmpfs -o size=64G machine "$PWD" && cd "$PWD"
layer() {
    mkdir -p "upper$2" "work$2" "root$1"
    mount -t overlay machine -o "lowerdir=$1,upperdir=upper$2,workdir=work$2" "root$1"
}
layer / 0
for directory; do
    [ "$(stat -c %d "$directory")" = "$(stat -c %d /)" ] || layer "$directory" $((layers += 1))
    # The service user must reach the interpreter and the source, even below /root.
    while [ "$directory" != / ]; do chmod go+x "root$directory"; directory=$(dirname "$directory"); done
done
mount -t proc proc root/proc
mount -t tmpfs -o mode=755 run root/run
mount -t tmpfs -o mode=755 dev root/dev
for device in null zero random urandom tty fuse; do [ ! -e /dev/$device ] || cp -a /dev/$device root/dev/; done
cp -a /dev/fd /dev/stdin /dev/stdout /dev/stderr root/dev/
mkdir -m 1777 root/dev/shm
mkdir root/dev/pts && mount -t devpts -o newinstance pts root/dev/pts && ln -s pts/ptmx root/dev/ptmx
"""
_START = "exec setsid chroot root bash --norc"

_SETUP = r"""
touch /run/test-machine
rm -rf /etc/callfs /var/lib/callfs /opt/callfs /usr/lib/callfs /usr/{,local/}bin/callfs /etc/systemd/system/callfs*
rm -f /etc/hosts /etc/resolv.conf
echo "127.0.0.1 localhost $HOSTNAME files.example.org" > /etc/hosts
# No public server is reachable, and every TLS client would spend a tenth of a second on parsing the other CAs.
sed -i '/END CERTIFICATE/q' /etc/ssl/certs/ca-certificates.crt
mkfifo -m 666 /run/silent
mkdir -p "$HOME" && cd
umask 022
shopt -s expand_aliases
set -o pipefail
trap 'echo "$BASH_COMMAND" >> /run/failed' ERR
echo ready
"""

# The trap does not see the failure of "! A", or that of A in "A && B".
_CHECK_STATUS = '[ $? = 0 ] || [ -s /run/failed ] || echo "the last command" >> /run/failed'


class Machine:
    """
    One machine, with a shell that keeps its variables, functions and directory between commands.

    :param folder: an empty directory to mount the machine's file system on.
    :param fresh: start a new interpreter for every program, as all machines do in the full tier.
    :param wrapper: the prefix of the command that boots the machine.
    :param start: the last step of the boot, which starts the shell in the directory ``root``.
    """

    base = "http://127.0.0.1:8443"

    def __init__(self, folder, fresh=False, wrapper=(), start=_START):
        self.network = Namespace()
        self.key = None
        path = [ROOT / "tests/support/machine_bin", "/usr/local/bin", os.environ["PATH"], "/usr/sbin", "/sbin"]
        self._shell = subprocess.Popen(
            [
                *(*DIE_WITH_PARENT, *wrapper, *self.network.wrapper),
                *("unshare", "--mount", "--pid", "--ipc", "--kill-child"),
                *("bash", "-ec", _BOOT + start, "boot", *sorted({str(ROOT), sys.prefix, sys.base_prefix})),
            ],
            cwd=folder,
            env={
                "PATH": ":".join(map(str, path)),
                "HOME": "/home/reader",
                "LANG": "C.UTF-8",
                "SOURCE": str(ROOT),
                "VENV": sys.prefix,
                "AWS_EC2_METADATA_DISABLED": "true",
            },
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            bufsize=0,
        )
        self._root = Path(f"/proc/{self._shell.pid}/root{folder}/root")
        assert self._send(_SETUP) == b"ready\n", "this test needs root and overlayfs"
        if not fresh and tiers.selected != "full":
            self._start_forking()

    def _start_forking(self):
        (init,) = children(self._shell.pid)
        with self.path("/var/log/forks.log").open("w+b") as log:
            arguments = ["-m", "tests.support.machine_forks", str(init)]
            process = shared_server(_PRELOADED).begin(arguments, (log.fileno(),) * 3, ROOT, {})
        assert process.wait(TIMEOUT_SECONDS) == 0, self.read("/var/log/forks.log")

    def _send(self, line):
        self._shell.stdin.write(line.encode() + b"\n")
        assert select.select([self._shell.stdout], [], [], TIMEOUT_SECONDS)[0], self.read("/run/script")
        return self._shell.stdout.readline()

    def path(self, name):
        """Return the path under which the test sees a file of the machine."""
        return self._root / os.path.join("/home/reader", name).lstrip("/")

    def read(self, name):
        """Return the text of a file."""
        return self.path(name).read_text(errors="replace")

    def write(self, name, text):
        """Create or overwrite a file."""
        self.path(name).parent.mkdir(parents=True, exist_ok=True)
        self.path(name).write_text(text)

    def attempt(self, script, typed=""):
        """Run commands, and return those that failed. Of a console session, run the lines after the prompts."""
        if script.startswith("$ "):
            script = "\n".join(line[2:] for line in script.splitlines() if line.startswith("$ "))
        for name, text in {"script": f"{script}\n{_CHECK_STATUS}\n", "typed": typed, "failed": ""}.items():
            self.write(f"/run/{name}", text)
        # Background jobs keep writing to the files of the command that started them.
        done = self._send("rm -f /run/{out,err}; . /run/script </run/typed >/run/out 2>/run/err; echo done")
        assert done == b"done\n", f"the shell exited:\n{script}"
        return self.read("/run/failed").splitlines()

    def run(self, script, typed=""):
        """Run commands that must all succeed, and return their standard output."""
        failed = self.attempt(script, typed)
        assert not failed, f"{failed}\n{self.output[-3000:]}"
        return self.read("/run/out")

    @property
    def output(self):
        """The standard output and standard error of the last commands."""
        return self.read("/run/out") + self.read("/run/err")

    def wait_for(self, condition, within_seconds=30):
        """Wait until a command succeeds."""
        try:
            eventually(lambda: not self.attempt(condition), within_seconds=within_seconds, what=condition)
        except AssertionError as error:
            raise AssertionError(f"{error}\n{self.output}") from None

    def wait_ready(self, host="127.0.0.1"):
        """Wait until a node is ready."""
        self.wait_for(f"curl -fsS http://{host}:8443/health/ready")

    def install(self):
        """Install the package, without starting the service. Define ``KEY``, ``BASE`` and ``call``."""
        self.run("apt-get install ./callfs_*.deb")
        self.use_key(self.administrator_key)
        return self

    @property
    def administrator_key(self):
        """The key of ``admin`` in the node's configuration."""
        return yaml.safe_load(self.read(CONFIG))["auth"]["api_key_users"]["admin"]

    def use_key(self, key):
        """Define ``KEY``, ``BASE`` and ``call``, which fails if the response is an error."""
        self.key = key
        self.run(f"export KEY={shlex.quote(key)} BASE={self.base}")
        self.run('call() { curl -sS --fail-with-body -H "Authorization: Bearer $KEY" "$@"; }')

    def configure(self, settings):
        """Merge YAML text or a dictionary into the node's configuration."""
        changes = yaml.safe_load(settings) if isinstance(settings, str) else settings
        self.write(CONFIG, yaml.safe_dump(merged(yaml.safe_load(self.read(CONFIG)), changes)))

    def trust_new_certificate(self, stem, *names):
        """Create ``stem.crt`` and ``stem.key`` for host names, and make the machine's programs trust them."""
        self.run(
            f"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test -out {stem}.crt "
            f"-keyout {stem}.key -addext subjectAltName={','.join(f'DNS:{name}' for name in names)}\n"
            f"echo 127.0.0.1 {' '.join(names)} >> /etc/hosts\n"
            f"export {{SSL_CERT_FILE,CURL_CA_BUNDLE,AWS_CA_BUNDLE}}={stem}.crt"
        )

    def connect(self, router, address):
        """Give the machine an address in 10.0.0.0/24, on a network that the router connects."""
        port = f"to{address.rpartition('.')[2]}"
        router.ip("link", "add", port, "type", "veth", "peer", "name", "eth0", "netns", str(self.network.pid))
        for side, device, own, peer in (
            (router, port, "10.0.0.254", address),
            (self.network, "eth0", address, "10.0.0.254"),
        ):
            side.ip("addr", "add", own, "peer", peer, "dev", device)
            side.ip("link", "set", device, "up")
        self.network.ip("route", "add", "10.0.0.0/24", "via", "10.0.0.254")

    def client(self, key=None):
        """Return a client of the machine's node."""
        return RoutedClient(self.network, ("127.0.0.1", 8443), key or self.key)

    def close(self):
        """End all processes and discard all files."""
        self._shell.kill()
        self._shell.communicate()
        self.network.close()
