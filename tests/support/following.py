"""A ``callfs sync --watch`` that a test runs step by step, and snapshots of the trees that it compares."""

import os
from contextlib import ExitStack, suppress
from pathlib import Path

import click

from callfs.cli.files.excludes import Excludes
from callfs.cli.files.failures import Failures
from callfs.cli.files.remote_paths import Servers, is_remote, parse
from callfs.cli.files.sync import SyncOptions
from callfs.cli.syncing.start import start_watching
from callfs.cli.syncing.task import Task
from callfs.client import servers
from callfs.client.values import to_microseconds


def log_in(environ, **logins):
    """Save servers, each given as its URL and a key."""
    path = servers.store_path(environ)
    servers.save(path, servers.load(path) | {name: servers.Server(*login) for name, login in logins.items()})


class _Notes(Failures):
    def __init__(self):
        super().__init__("sync")
        self.lines = []

    def note(self, text):
        self.lines.append(text)


class Following:
    """
    A follower in this process. Closing it is like killing it, because it saves nothing at its end.

    :ivar actions: the changes that it has reported, as ``ACTION PATH``.
    :ivar notes: its messages.
    """

    def __init__(self, source, target, *, delete=True, excludes=(), jobs=2, share=False, **options):
        self.actions, notes = [], _Notes()
        self.notes = notes.lines
        options = SyncOptions(delete=delete, mirror=True, excludes=Excludes(excludes), **options)
        self.task = Task(
            Servers(),
            parse(source),
            parse(target) if is_remote(target) else target,
            options,
            jobs,
            lambda action, item: self.actions.append(f"{action} {item.path}"),
            share,
        )
        with ExitStack() as stack:
            stack.enter_context(click.Context(click.Command("sync")))
            self.follower = start_watching(self.task, notes)
            self._stack = stack.pop_all()

    def step(self):
        return self.follower.step(may_pause=False)

    def catch_up(self):
        """Run batches until there is no work, and return their actions."""
        self.actions.clear()
        for _ in range(10):
            if not self.step():
                return sorted(self.actions)
        raise AssertionError(f"the sync does not settle: {self.notes}")

    def close(self):
        self._stack.close()


def remote_snapshot(client, root):
    """Return all that a copy on a server must keep, by relative path. A directory has the value ``None``."""
    found = {}
    for entry in client.list(root, recursive=True, details=True):
        attributes = (entry.content_type, entry.tags, entry.metadata, entry.headers)
        file = (client.read(entry.path), to_microseconds(entry.mtime), *attributes) if entry.sha256 else None
        found[entry.path[len(root) + 1 :]] = file
    return found


def local_snapshot(root):
    """Return the first two values of :func:`remote_snapshot` for a local directory."""
    found = {}
    for path in Path(root).rglob("*"):
        with suppress(FileNotFoundError):
            file = (path.read_bytes(), os.stat(path).st_mtime_ns // 1000) if path.is_file() else None
            found[str(path.relative_to(root))] = file
    return found


def without_attributes(snapshot):
    return {path: file and file[:2] for path, file in snapshot.items()}
