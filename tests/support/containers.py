"""
A stand-in for a container engine, which runs the image as the Dockerfile and the Compose files describe it.

A container has its own mounts, processes, host name and network address. Its file system is a copy-on-write view of
the directory in ``CALLFS_TEST_IMAGE`` (see ``dockerfile.py``), or else of this machine. Requires root.
"""

import argparse
import os
import secrets
import shlex
import shutil
import subprocess
import sys
from pathlib import Path
from signal import SIGKILL, SIGTERM

import yaml

from tests.support.dockerfile import ROOT, stages
from tests.support.forking import die_with_parent
from tests.support.namespaces import Network, RoutedClient
from tests.support.waiting import eventually

IMAGE = stages()[-1]
BUILT = os.environ.get("CALLFS_TEST_IMAGE")
TIMEOUT_SECONDS = 60

_BOOT = r"""
mount -t tmpfs container "$PWD" && cd "$PWD"
mkdir upper work root
mount -t overlay container -o "lowerdir=$image,upperdir=upper,workdir=work" root
mount -t proc proc root/proc
mount --rbind /dev root/dev
bind() {
    [ -d "$1" ] && mkdir -p "root$2" || { rm -f "root$2"; install -D /dev/null "root$2"; }
    mount --bind -o "${3:-rw}" "$1" "root$2"
}
"""

_INSTALL = r"""
rm -rf root/etc/callfs root/opt/callfs root/var/lib/callfs root/usr/local/bin/callfs
install -D "$source/etc/container/entrypoint" root/opt/callfs/bin/entrypoint
ln -s "$venv/bin/callfs" root/usr/local/bin/
for directory in "$python" "$source" "$venv"; do
    # The directory is missing if it is on another file system, or below one of the container's tmpfs mounts.
    if [ -z "$(ls -A "root$directory" 2>/dev/null)" ]; then
        layer=$(mktemp -d layer.XXXX)
        mkdir -p "root$directory" "$layer/upper" "$layer/work"
        mount -t overlay source -o "lowerdir=$directory,upperdir=$layer/upper,workdir=$layer/work" "root$directory"
    fi
    # The image's user must reach the interpreter and the source, even below /root.
    while [ "$directory" != / ]; do
        chmod -f o+rx "root$directory" || :
        directory=$(dirname "$directory")
    done
done
"""

_SERVICE_KEYS = {
    *("container_name", "command", "environment", "ports", "volumes", "user", "read_only", "tmpfs", "working_dir"),
    *("build", "image", "pull_policy", "restart", "stop_grace_period", "security_opt", "logging"),  # ignored
}

_RUN_OPTIONS = argparse.ArgumentParser()
for _name in ("--detach", "--rm"):
    _RUN_OPTIONS.add_argument(_name, action="store_true")
for _name in ("--name", "--restart", "--stop-timeout", "--log-driver", "--volumes-from"):
    _RUN_OPTIONS.add_argument(_name)
for _name, _key in (("--publish", "ports"), ("--volume", "volumes")):
    _RUN_OPTIONS.add_argument(_name, dest=_key, action="append", default=[])
_RUN_OPTIONS.add_argument("image", choices=["callfs"])
_RUN_OPTIONS.add_argument("command", nargs=argparse.REMAINDER)


def services(name):
    """Return the services of a Compose file in ``etc/container``."""
    return yaml.safe_load((ROOT / "etc/container" / name).read_text())["services"]


class Container:
    """
    A container, described by a Compose service. Its log survives restarts.

    :param wrapper: the command that enters the container's network namespace, if it has one.
    """

    def __init__(self, host, service, address, wrapper=()):
        assert service.keys() <= _SERVICE_KEYS
        self.service = service
        self.address = address
        self._host = host
        self._wrapper = wrapper
        self._hostname = secrets.token_hex(6)
        self._folder = host.folder / self._hostname
        self._folder.mkdir()
        self._log = self._folder.with_suffix(".log")

    def _as_user(self, user=None):
        uid, gid = (user or self.service.get("user", IMAGE.user)).split(":")
        variables = {"HOME": IMAGE.workdir, **IMAGE.environment, **self.service.get("environment", {})}
        workdir = self.service.get("working_dir", IMAGE.workdir)
        return [
            *("/usr/bin/env", "-i", f"--chdir={workdir}", "AWS_EC2_METADATA_DISABLED=true"),
            *(f"{name}={value}" for name, value in variables.items()),
            *(
                "setpriv",
                f"--reuid={uid}",
                f"--regid={gid}",
                "--clear-groups",
                "--no-new-privs",
                "--pdeathsig=keep",
            ),
        ]

    def start(self):
        """Start the entry point as PID 1."""
        command = self.service.get("command") or IMAGE.cmd
        command = [*IMAGE.entrypoint, *(shlex.split(command) if isinstance(command, str) else command)]
        script = [_BOOT, f"hostname {self._hostname}"]
        script += [f"mkdir -p root{each}; mount -t tmpfs tmp root{each}" for each in self.service.get("tmpfs", ())]
        script.append("" if BUILT else _INSTALL)
        for source, *rest in (each.split(":") for each in ["/etc/hosts:/etc/hosts", *self.service["volumes"]]):
            script.append(shlex.join(["bind", str(self._host.path(source)), *rest]))
        if self.service.get("read_only"):
            script.append("mount -o remount,bind,ro root")
        script.append(shlex.join(["exec", "chroot", "root", *self._as_user(), *command]))
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(
                [
                    *(*self._wrapper, "unshare", "--mount", "--pid", "--ipc", "--uts", "--kill-child"),
                    *("sh", "-ec", "\n".join(script)),
                ],
                cwd=self._folder,
                env={
                    "PATH": IMAGE.environment["PATH"],
                    "image": BUILT or "/",
                    "source": ROOT,
                    "venv": sys.prefix,
                    "python": sys.base_prefix,
                },
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                preexec_fn=die_with_parent,
            )
        eventually(lambda: not self.running or self._is_booted(), what="the entry point")
        return self

    def _is_booted(self):
        try:
            return Path(f"/proc/{self._init()}/comm").read_text().strip() == IMAGE.entrypoint[0]
        except OSError, ValueError:
            return False

    def _init(self):
        return int(Path(f"/proc/{self._process.pid}/task/{self._process.pid}/children").read_text())

    @property
    def running(self):
        """Whether PID 1 is running."""
        return self._process.poll() is None

    @property
    def log(self):
        """The output of all starts."""
        return self._log.read_text()

    def exec(self, *command, user=None):
        """Run a command in the container, without the entry point."""
        enter = ["nsenter", f"--target={self._init()}", "--all", "--root", "--wd", *self._as_user(user)]
        return subprocess.run([*enter, *command], capture_output=True, text=True, timeout=TIMEOUT_SECONDS)

    def wait_healthy(self):
        """Wait until the image's health check succeeds."""

        def is_healthy():
            assert self.running, self.log
            # Every check starts an interpreter, so wait for the log first.
            return " is ready" in self.log and self.exec(*IMAGE.healthcheck).returncode == 0

        eventually(is_healthy, within_seconds=TIMEOUT_SECONDS, what="a healthy container")
        return self

    def wait(self):
        """Wait for PID 1 to exit, and return its status."""
        return self._process.wait(TIMEOUT_SECONDS)

    def signal(self, number):
        """Send a signal to PID 1."""
        if self.running:
            os.kill(self._init(), number)

    def stop(self, number=SIGTERM):
        """Signal PID 1, and return its exit status."""
        self.signal(number)
        return self.wait()

    def client(self, key, port=8443, **options):
        """Return a client on the host."""
        return RoutedClient(self._host.network.router, (self.address, port), key, **options)


class Host:
    """
    A host with volumes, containers and a shell.

    :ivar containers: the containers by name.
    :ivar key: the value of ``KEY`` in the shell.
    """

    def __init__(self, folder, addresses):
        self.folder = folder
        self.network = Network(addresses)
        self.containers = {}
        self.key = ""
        self._all = []
        self._names = {"localhost": "127.0.0.1"}
        self.path("/etc").mkdir(parents=True)
        shutil.copy(ROOT / "README.rst", folder)

    def path(self, source):
        """Return the location of a host path or of a named volume, which is created for the image's user."""
        if source.startswith("/"):
            return self.folder / "host" / source[1:]
        volume = self.folder / "volumes" / source
        if not volume.exists():
            volume.mkdir(mode=0o750, parents=True)
            os.chown(volume, *map(int, IMAGE.user.split(":")))
        return volume

    def create(self, service, dns_name=None):
        """Start a new container, with a host name and an address that no earlier one had."""
        index = len(self._all)
        container = Container(self, service, Network.host(index + 1), self.network.machines[index].wrapper)
        self._names[dns_name or "unnamed"] = container.address
        self.path("/etc/hosts").write_text("".join(f"{ip} {name}\n" for name, ip in self._names.items()))
        self._all.append(container.start())
        self.containers[service.get("container_name")] = container
        return container

    def up(self, name):
        """Start new containers for all services of a Compose file."""
        return [self.create(service, dns_name) for dns_name, service in services(name).items()]

    def run(self, script):
        """Run ``docker`` and ``curl`` commands that must all succeed, and return their output."""
        output = ""
        for line in script.replace("\\\n", "").splitlines():
            program, *arguments = shlex.split(line.replace("$KEY", self.key))
            output += {"docker": self._docker, "curl": self._curl}[program](arguments) or ""
        return output

    def _curl(self, arguments):
        routes = [
            f"--connect-to localhost:{published}:{each.address}:{target}"
            for each in self._all
            for *_, published, target in (port.split(":") for port in each.service.get("ports", ()))
            if each.running
        ]
        command = [*self.network.router.wrapper, "curl", "-fsS", "--noproxy", "*", *" ".join(routes).split()]
        return subprocess.check_output([*command, *arguments], cwd=self.folder, text=True, timeout=TIMEOUT_SECONDS)

    def _docker(self, arguments):
        match arguments:
            case ["build", "--tag", "callfs", "."]:
                pass
            case ["compose", "--file", path, "up", "--detach"]:
                for each in self.up(path.removeprefix("etc/container/")):
                    each.wait_healthy()
            case ["run", *rest]:
                return self._docker_run(_RUN_OPTIONS.parse_args(rest))
            case ["logs", name]:
                return self.containers[name].log
            case ["start", name]:
                self.containers[name].start().wait_healthy()
            case ["stop", name]:
                assert self.containers[name].stop() == 0
            case ["exec", name, *command]:
                done = self.containers[name].exec(*command)
                assert done.returncode == 0, done.stdout + done.stderr
                return done.stdout
            case ["cp", source, "."]:
                name, path = source.split(":")
                (self.folder / Path(path).name).write_text(self._docker(["exec", name, "cat", path]))
            case _:
                raise NotImplementedError(arguments)
        return None

    def _docker_run(self, options):
        volumes = (
            self.containers[options.volumes_from].service["volumes"] if options.volumes_from else options.volumes
        )
        service = {"container_name": options.name, "command": options.command, "ports": options.ports}
        container = self.create({**service, "volumes": volumes})
        if options.detach:
            container.wait_healthy()
            return None
        assert container.wait() == 0, container.log
        return container.log

    def close(self):
        """Kill all containers."""
        for each in self._all:
            each.stop(SIGKILL)
        self.network.close()
