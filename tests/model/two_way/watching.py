"""
The world in memory, with laptops that run ``--watch --notify``.

They keep their state between passes, scan only what has had an event, and transfer large files in the background.
Three files are a mass change, and disks get low. This adds to the rules of :mod:`~tests.model.two_way.memory`:

7. The trash drops only content that the server has had, and none that an unconfirmed mass change has displaced.
8. While a question is open, no file on the server is deleted or overwritten, unless the laptop has created it.
"""

from dataclasses import replace
from unittest.mock import patch

from callfs.cli.two_way import brake
from callfs.cli.two_way.background import Background
from callfs.cli.two_way.disk import STATE
from callfs.cli.two_way.engine import Pass
from callfs.cli.two_way.planning.values import Action, is_content
from callfs.cli.two_way.scan import Scanner
from callfs.client import ContentChanged
from tests.model.two_way.memory import MemoryLaptop, MemoryWorld, WatchedDisk
from tests.model.two_way.server import sha256


class _NotifyingDisk(WatchedDisk):
    """A disk that is also its own inotify. It misses some edits in place, as through a memory map."""

    def __init__(self, laptop):
        super().__init__(laptop)
        self._events = set()
        self._unreadable = set()
        self._has_missed = False
        self.is_low = False

    def create(self, path, content, is_private=False, origin=None):
        super().create(path, content, is_private, origin)
        self._events.add(path)

    def edit(self, path, content, keeps_mtime=False):
        super().edit(path, content, keeps_mtime)
        if self._laptop.world.random.random() < 0.2:
            self._has_missed = True
        else:
            self._events.add(path)

    def _take(self, path):
        self._events.add(path)
        return super()._take(path)

    def _put(self, path, taken):
        self._events.add(path)
        super()._put(path, taken)

    def watch(self, directory):
        pass

    def retain(self, directories):
        pass

    def take(self):
        unreadable = {path for path, file in self.files.items() if not file.is_readable}
        events = {path for path in self._events if not path.startswith(STATE)} | (unreadable ^ self._unreadable)
        self._events, self._unreadable = set(), unreadable
        if not self._has_missed:
            self._laptop.changes_before_scan = self._laptop.world.changes
        return None if self._has_missed and self._laptop.world.is_calm else events

    def list(self, path, names=None):
        if names is None:
            self._has_missed &= bool(path)
            return super().list(path)
        ctime, children = super(WatchedDisk, self).list(path)
        return ctime, {name: entry for name, entry in children.items() if name in names}

    def space(self):
        return (10**8 if self.is_low else 10**9), 10**9

    def unlink(self, path):
        self._laptop.check_may_drop(path)
        super().unlink(path)


class _Transfer:
    """A future whose function runs at some later step, and whose end is noticed later still."""

    def __init__(self, world, function):
        self._world = world
        self.function = function
        self._outcome = None

    def run(self):
        function, self.function = self.function, None
        self._outcome = function()

    def done(self):
        if self._world.is_calm and self.function:
            self.run()
        return self._outcome is not None and (self._world.is_calm or self._world.random.random() < 0.5)

    def cancel(self):
        if self.function and self._world.random.random() < 0.7:
            self.function = lambda: ContentChanged("canceled")

    def result(self):
        return self._outcome


class _WatchingLaptop(MemoryLaptop):
    disk_type = _NotifyingDisk

    def __init__(self, world, name, user):
        super().__init__(world, name, user)
        self._parts = None
        """The state, the scanner and the queue, which an exception or an answer ends."""
        self._transfers = []
        self._minutes = 0
        self._is_asking = False
        self._own = set()
        """The content of the files that it has uploaded."""

    def step(self, path, is_change=False, is_write=False):
        super().step(path, is_change, is_write)
        self._transfers = [each for each in self._transfers if each.function]
        if self._transfers and not self.world.is_calm and self.world.random.random() < 0.05:
            self.world.random.choice(self._transfers).run()

    def _start(self, function):
        self._transfers.append(transfer := _Transfer(self.world, function))
        return transfer

    def run_pass(self, context, resolution):
        context = replace(context, asks=True)
        parts, self._parts = self._parts, None
        self._minutes += 1
        if parts is None or resolution:
            self._transfers, self._is_asking = [], False
            with self.load_state(resolution) as state:
                scanner = Scanner(self.disk, state.local, context.excludes, self.disk)
            parts = state, scanner, None if resolution else Background(2, self._start, lambda: 60 * self._minutes)
        state, scanner, background = parts
        while True:
            sync = Pass(context, state, resolution, scanner=scanner, background=background)
            sync.run()
            self._is_asking = "asked" in state.settings and not background
            if not (background and self.world.is_calm):
                break
        self._parts = None if resolution else parts
        questions = {f"/{each.kind}": each for each in sync.questions if each.needs_answer}
        return sync.errors | questions | ({"/": "transfers are running"} if background else {})

    def performed(self, operation):
        super().performed(operation)
        if operation.action is Action.UPLOAD and not operation.old:
            self._own.add(operation.new)
        elif operation.action.is_remote and is_content(operation.old):
            if operation.old in self._own:
                self._own.add(operation.new)
            elif self._is_asking and "asked" in self.store.tables["settings"]:
                self.world.fail(f"{self.name} has changed {operation.path} without an answer")

    def check_may_drop(self, location):
        content, world = self.disk.state_files[location].content, self.world
        row = self.store.tables.get("trashed", {}).get(location)
        if sha256(content) not in world.server.has_had or (row and row.is_pinned and self._is_unconfirmed()):
            world.fail(f"{self.name} has dropped {content} from its trash")
        world.dropped.add(content)

    def _is_unconfirmed(self):
        return self._resolution is None and "received" in self.store.tables["settings"]


class WatchingWorld(MemoryWorld):
    """:ivar dropped: the uploaded content that a trash has given up. A restore of the server can then lose it."""

    laptop_type = _WatchingLaptop

    def __init__(self, seed, crash_at=None):
        super().__init__(seed, crash_at)
        self.dropped = set()
        for laptop in self.laptops:
            laptop.disk.is_low = self.random.random() < 0.3

    def run(self, ticks=24):
        with patch.object(brake, "ALWAYS_ALLOWED", self.random.choice((2, 2, 10))):
            super().run(ticks)

    def surviving(self):
        return super().surviving() | (self.may_be_trashed & self.dropped)
