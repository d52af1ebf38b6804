"""The two sides of a sync. Their trees are mappings from paths to text, or to ``None`` for directories."""

import json
import os
import re
import shlex
import subprocess
import sys
from contextlib import suppress

from click.testing import CliRunner

from callfs.cli import main
from tests.cli.files.conftest import create
from tests.support import forking
from tests.support.waiting import eventually

IDLE = "0 files uploaded (0 B), 0 downloaded (0 B).\n"
_HURRIED = """
from callfs.cli import main
from callfs.cli.two_way import engine, monitor, watch
from callfs.client import retries

watch._MIN_SCAN_INTERVAL = 0.2
monitor._TICK_SECONDS = 0.1
retries.INITIAL_DELAY_SECONDS = 3600  # beyond the timeout, so that an outage is noticed at once
{}
main()
"""


HISTORY = {"keep": 3600, "overwrites": True}


def numbered(count, directory=""):
    return [f"{directory}file-{number}" for number in range(count)]


def advised(message):
    """Return the arguments of each command in a message."""
    return [shlex.split(each) for each in re.findall(r"run: callfs (.*?)(?=\. To |$)", message)]


def converge(expected, *laptops):
    for laptop in laptops:
        eventually(
            lambda each=laptop: each.tree() == expected, within_seconds=60, what=f"{expected} on {laptop.log}"
        )
    eventually(lambda: laptops[0].remote.tree() == expected, within_seconds=60, what=f"{expected} on the server")


class Remote:
    """A directory on a server, as one key sees it. ``remote / path`` is the absolute path of an entry."""

    def __init__(self, client, key, root):
        self.client, self.key, self.root = client, key, root

    def __truediv__(self, path):
        return f"{self.root}/{path}"

    @property
    def subject(self):
        return f"user:{self.client.me().user}"

    def create(self, *paths):
        """Create files that contain their own paths."""
        for path in paths:
            self.write(path, path)

    def write(self, path, text, **options):
        self.client.write(self / path, text.encode(), **options)

    def read(self, path):
        return self.client.read(self / path).decode()

    def is_private(self, path):
        return self.client.stat(self / path).is_private

    def names(self):
        return {each.path.removeprefix(self / "") for each in self.client.list(self.root, recursive=True)}

    def tree(self):
        return {
            each.path.removeprefix(self / ""): None if each.is_directory else self.client.read(each.path).decode()
            for each in self.client.list(self.root, recursive=True)
        }


class Laptop:
    """
    A user's machine with one synced directory. ``laptop / path`` is the absolute path of an entry.

    :ivar wrapper: a command through which to run ``callfs``. Without one, it runs in this process.
    """

    def __init__(self, home, remote, stack):
        self.home, self.remote, self._stack = home, remote, stack
        self.root, self.log = home / "Ann's files", home / "log"
        self.root.mkdir(parents=True)
        self.wrapper = []
        self.environment = {f"XDG_{name}_HOME": str(home / name) for name in ("CONFIG", "STATE", "CACHE")}
        self.environment |= {"CALLFS_CLIENT_URL": remote.client.url, "CALLFS_CLIENT_KEY": remote.key}

    def __truediv__(self, path):
        return self.root / path

    def create(self, *paths):
        create(self.root, *paths)

    def tree(self):
        found = {}
        for directory, directories, files in os.walk(self.root):
            directories[:] = set(directories) - {".callfs-sync"}
            for path in (self.root / directory / name for name in (*directories, *files)):
                with suppress(FileNotFoundError):
                    found[str(path.relative_to(self.root))] = path.read_text() if path.is_file() else None
        return found

    def trash(self):
        return sorted(
            path.read_text(newline="") for path in (self / ".callfs-sync/trash").rglob("*") if path.is_file()
        )

    def run(self, *arguments, status=0):
        if self.wrapper:
            done = forking.run(
                [*self.wrapper, sys.executable, "-m", "callfs", *arguments],
                environment=forking.child_environment(self.environment),
            )
        else:
            ran = CliRunner().invoke(
                main, arguments, env=self.environment, catch_exceptions=False, prog_name="callfs"
            )
            done = subprocess.CompletedProcess(arguments, ran.exit_code, ran.stdout, ran.stderr)
        assert done.returncode == status, done.stdout + done.stderr
        return done

    @property
    def arguments(self):
        return "sync", "--two-way", str(self.root), f":{self.remote.root}"

    def sync(self, *options, status=0):
        return self.run(*self.arguments, *options, status=status)

    def agree(self, *options):
        """Sync, check that this prints no message and makes both sides equal, and return their tree."""
        assert self.sync(*options).stderr == ""
        tree = self.tree()
        assert tree == self.remote.tree()
        return tree

    def refusal(self, *options, status=5):
        """Sync, and return the only message."""
        (message,) = self.sync(*options, status=status).stderr.splitlines()
        return message

    def follow(self, message, option, status=0):
        """Run the command in a message that ends with an option, or that has none."""
        (command,) = [each for each in advised(message) if (each[-1] == option if option else len(each) == 4)]
        return self.run(*command, status=status)

    def watch(self, *options, setup=""):
        """Start ``--watch`` as a process that scans often, after some more Python statements."""
        with self.log.open("w") as log:
            process = forking.begin(
                [*self.wrapper, sys.executable, "-c", _HURRIED.format(setup), *self.arguments, "--watch", *options],
                stdout=log.fileno(),
                stderr=log.fileno(),
                environment=forking.child_environment(self.environment),
            )
        self._stack.callback(process.wait, 10)
        self._stack.callback(process.kill)
        return process

    def watch_and_notify(self, *options, setup=""):
        """Start ``--watch --notify``, and wait for its first pass."""
        script = self.home / "tell the user"
        script.write_text(f'#!/bin/sh\nprintf "%s %s\\n" "$CALLFS_SYNC_EVENT" "$2" >> {self.home}/told\n')
        script.chmod(0o755)
        process = self.watch("--notify", f"{shlex.quote(str(script))} --urgent", *options, setup=setup)
        self.wait_for("downloaded")
        return process

    def told(self):
        """Return the event and the message of each notification."""
        path = self.home / "told"
        return [tuple(line.split(" ", 1)) for line in path.read_text().splitlines()] if path.exists() else []

    def wait_until_told(self, *events):
        """Wait for as many notifications as there are events, check them, and return the last message."""
        eventually(lambda: len(self.told()) >= len(events), within_seconds=60, what=f"{events} in {self.log}")
        assert tuple(event for event, _ in self.told()) == events
        return self.told()[-1][1]

    def status(self):
        done = CliRunner().invoke(main, ["sync", "--status", str(self.root), "--json"], catch_exceptions=False)
        status = json.loads(done.stdout)
        assert done.exit_code == (not status["ok"])
        return status

    def wait_until_well(self):
        eventually(lambda: self.status()["ok"], within_seconds=60, what=f"a good status in {self.log}")

    def wait_for(self, text):
        eventually(lambda: text in self.log.read_text(), within_seconds=60, what=f"{text!r} in {self.log}")
