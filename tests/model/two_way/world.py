"""
The users, the scheduler and the rules.

Each pass has a thread, but only one thread runs at a time, so a seed decides everything. Before each system call
and request, and after each change, a user may act, another laptop may take over, or the process may be killed.

1. Content that a user wrote, and that nobody replaced or deleted after seeing it, is in a live file at the end.
2. A pass without errors leaves both sides equal, and all laptops get there.
"""

import threading
from itertools import count
from random import Random

from callfs.cli.files.excludes import Excludes
from callfs.cli.files.progress import ProgressMeter
from callfs.cli.files.trees import join, lineage, parent
from callfs.cli.two_way.engine import Context, Pass
from callfs.cli.two_way.halts import Halt, Resolution
from callfs.client import CallFSError, ConnectionFailed
from tests.model.two_way.server import is_within

EXCLUDED_NAME = "x"
LITTER = ".DS_Store"
BOILERPLATE = b"logo"
"""Content that unrelated files have. It is neither protected nor secret."""
_EXCLUDES = Excludes([EXCLUDED_NAME])
_EVERYTHING = {"write": 4, "rename": 4, "remove": 1, "mkdir": 1, "copy": 1, "repeat_rename": 1, "change_type": 0.3}
_THEMES = {
    "editing": _EVERYTHING,
    "deleting": _EVERYTHING | {"remove": 4, "change_type": 3, "mkdir": 2},
    "renaming": {"rename": 2, "copy": 0.5, "repeat_rename": 3, "rename_over_copy": 3, "write": 0.1},
    "privacy": {"write": 4, "rename": 4, "repeat_rename": 2, "copy": 0.5, "mkdir": 0.3},
    "directories": {"rename_directory": 4, "repeat_rename": 2, "write": 3, "mkdir": 1, "rename": 1, "remove": 0.5},
    "boilerplate": _EVERYTHING | {"write_boilerplate": 3, "replace_directory": 3, "leave_litter": 2},
    "spelling": _EVERYTHING | {"respell": 5, "rename_directory": 1},
}
"""The weights of the users' actions. A narrow mix reaches deep cases, in which no other action ends the story."""


class Killed(BaseException):
    """The end of a process. All its later calls raise this too, so that no cleanup has an effect."""


class Violation(BaseException):
    """A broken rule. The code under test cannot catch it."""


class Laptop:
    """
    A synced directory. A subclass has its ``place``, ``disk``, ``server`` and ``load_state``.

    :ivar outcome: the errors of the last pass by path, or the exception that ended it.
    """

    meter = ProgressMeter(visible=False)

    def __init__(self, world, name):
        self.world = world
        self.name = name
        self.outcome = None
        self.is_running = False
        self.is_killed = False
        self.changes_before_scan = 0
        self._turn = threading.Semaphore(0)
        self._is_threaded = False

    def performed(self, operation):
        self.world.log(self.name, "did", operation.action, operation.source, operation.path)

    def moved(self, operation, result):
        pass

    def withheld(self, path, is_own):
        pass

    def trashed(self, path, location):
        pass

    def freed(self, size):
        pass

    def step(self, path, is_change=False, is_write=False):
        """
        Let other things happen.

        :param is_change: whether the laptop has just changed something.
        :param is_write: whether it is about to. Races are more likely at both of these points.
        """
        world = self.world
        if self.is_killed:
            raise Killed
        world.changes += is_change
        world.steps += 1
        if world.is_calm:
            return
        world.before_step()
        chance = world.random.random() / (5 if is_change or is_write else 1)
        if chance < world.crash_rate or world.steps == world.crash_at:
            self.kill()
        elif chance < world.crash_rate + world.race_rate:
            world.act(self.place if world.random.random() < 0.55 else world.server_place, path)
        elif is_write and world.random.random() < world.overtake_rate:
            self._be_overtaken()
        elif chance < world.crash_rate + world.race_rate + world.switch_rate and self._is_threaded:
            world.turn.release()
            self._turn.acquire()

    def _be_overtaken(self):
        """Let another laptop make a whole pass, without a thread of its own."""
        if idle := [each for each in self.world.laptops if not each.is_running]:
            other = self.world.random.choice(idle)
            other._is_threaded = False
            other._sync(None)

    def kill(self):
        self.world.log(self.name, "is killed")
        self.is_killed = True
        raise Killed

    def request(self, path, is_write=False):
        self.step(path, is_write=is_write)
        self._maybe_disconnect(self.world.loss_rate / 10, is_sent=False)

    def respond(self, path):
        self.step(path, is_change=True)
        self._maybe_disconnect(self.world.loss_rate, is_sent=True)

    def _maybe_disconnect(self, rate, is_sent):
        if not self.world.is_calm and self.world.random.random() < rate:
            self.world.log(self.name, "loses its connection")
            raise ConnectionFailed("the connection was lost", sent=is_sent)

    def advance(self, resolution=None):
        """Start or continue a pass, until it ends or lets another laptop run."""
        world = self.world
        if self.is_running:
            self._turn.release()
        elif world.is_calm or not world.switch_rate:
            self._is_threaded = False
            self._sync(resolution)
            return
        else:
            self._is_threaded = True
            threading.Thread(target=self._run_thread, args=(resolution,), daemon=True).start()
        world.turn.acquire()
        if world.failure is not None:
            raise world.failure

    def _run_thread(self, resolution):
        try:
            self._sync(resolution)
        except BaseException as error:
            self.world.failure = error
        finally:
            self.world.turn.release()

    def _sync(self, resolution):
        world = self.world
        world.log(self.name, "syncs", resolution or "")
        self.is_killed, self.is_running = False, True
        context = Context(
            disk=self.disk,
            server=self.server,
            observer=self,
            excludes=_EXCLUDES,
            jobs=1,
            label=lambda: self.name,
            seconds=lambda: 0.0,
            sleep=lambda _: None,
            asks=False,
        )
        try:
            self.outcome = self.run_pass(context, resolution)
        except (Killed, CallFSError, OSError) as error:
            self.outcome = error
            if world.is_calm and not isinstance(error, Halt | Killed):
                raise
        finally:
            self.is_running = False
        world.log(self.name, "ends", self.outcome)
        if self.outcome == {} and self.changes_before_scan == world.changes:
            world.check_equal(self)

    def run_pass(self, context, resolution):
        """Return the errors by path."""
        with self.load_state(resolution) as state:
            sync = Pass(context, state, resolution)
            sync.run()
        return sync.errors


class World:
    """
    One seeded run. A subclass has the ``laptops`` and the ``server_place``.

    A *place* is where a user works. It has ``entries``, ``write``, ``mkdir``, ``rename`` and ``remove``,
    and ``spelled``, which returns the path that another spelling leads to.

    :ivar protected: the content that must survive.
    :ivar changes: the number of changes by anybody.
    """

    rare_names = (EXCLUDED_NAME,)

    def __init__(self, seed, crash_at=None):
        self.seed = seed
        self.random = random = Random(seed)
        self.crash_rate = random.choice((0, 0.002, 0.01))
        self.race_rate = random.choice((0, 0.02, 0.06))
        self.switch_rate = random.choice((0, 0.03, 0.1))
        self.overtake_rate = random.choice((0, 0.1, 0.5))
        self.loss_rate = random.choice((0, 0.1))
        self.crash_at = crash_at
        self.names = random.choice(("ab", "abc", "abc", "abcd"))
        self.theme = random.choice(list(_THEMES))
        self._actions = [getattr(self, f"_{name}") for name in _THEMES[self.theme]]
        self._weights = [weight * random.choice((0.2, 1, 1, 3)) for weight in _THEMES[self.theme].values()]
        self.turn = threading.Semaphore(0)
        self.failure = None
        self.is_calm = True
        self.protected = set()
        self.changes = self.steps = 0
        self.recent = ""
        """A path that was just changed, and that users are therefore likely to touch."""
        self._renames = []
        self._actions_left = 0
        self._contents = count(1)
        self._log = []

    def log(self, *words):
        self._log.append(words)

    def fail(self, message):
        lines = (" ".join(map(str, words)) for words in self._log)
        raise Violation("\n".join((f"seed {self.seed}: {message}", *lines)))

    def run(self, ticks=24):
        self._actions_left = 8 + ticks
        self._populate()
        self.is_calm = False
        for _ in range(ticks):
            self.tick()
        while running := [each for each in self.laptops if each.is_running]:
            self.random.choice(running).advance()
        self.is_calm = True
        self._converge()
        if lost := self.protected - self.surviving():
            self.fail(f"{sorted(lost)} was lost")

    def _populate(self):
        for action in self.random.choices(
            (self._write, self._mkdir, self._copy), (3, 2, 1), k=self.random.randint(2, 8)
        ):
            action(self.server_place, self.server_place.entries(), "")
        for _ in range(2 if self.theme == "renaming" else 0):
            self._copy(self.server_place, self.server_place.entries(), "")
        for _ in range(2 if self.theme in ("directories", "boilerplate") else 0):
            self._make_project(self.server_place)
        for laptop in self.laptops:
            if self.random.random() < 0.9:
                laptop.advance()

    def tick(self):
        random = self.random
        laptop, chance = random.choice(self.laptops), random.random()
        if chance < 0.42 or (chance < 0.6 and self.theme in ("renaming", "privacy")):
            self.act(laptop.place)
        elif chance > (0.8 if self.theme in ("directories", "spelling") else 0.92):
            self.act(self.server_place)
        else:
            laptop.advance(None if laptop.is_running else self.resolution_for(laptop))

    def resolution_for(self, laptop):
        """Return one of the options that the last pass has suggested."""
        errors = laptop.outcome.values() if isinstance(laptop.outcome, dict) else [laptop.outcome]
        options = sorted({each for error in errors if isinstance(error, Halt) for each in error.choices})
        resolutions = [Resolution(each.split()[1]) for each in options if each.startswith("--resolve")]
        is_urgent = self.is_calm or isinstance(laptop.outcome, Halt)
        if not resolutions or not (is_urgent or self.random.random() < 0.2):
            return None
        return self.random.choices(resolutions, [1 if each is Resolution.SERVER else 4 for each in resolutions])[0]

    def _converge(self):
        for _ in range(8):
            before = self.changes
            for laptop in self.laptops:
                if laptop.outcome and self.changes == before:
                    laptop.advance()  # a user answers only a current message
                laptop.advance(self.resolution_for(laptop))
                self.clear_errors(laptop)
            if self.changes == before and all(laptop.outcome == {} for laptop in self.laptops):
                return
        self.fail("the laptops do not converge")

    def clear_errors(self, laptop):
        """Do what the errors of single entries ask for."""

    def surviving(self):
        places = (self.server_place, *(laptop.place for laptop in self.laptops))
        return {content for place in places for content in place.entries().values()}

    def is_withheld(self, path):
        return False

    def check_equal(self, laptop):
        local, remote = laptop.place.entries(), self.server_place.entries()
        for path in sorted(local.keys() | remote.keys()):
            if local.get(path, 0) == remote.get(path, 0) or {EXCLUDED_NAME, LITTER} & {*path.split("/")}:
                continue
            side = local if path in local else remote
            is_directory = side[path] is None and (path in local) != (path in remote)
            if self.is_withheld(path):
                is_exempt = local.get(path) is None
            else:  # a deleted directory stays on the other side while it has entries that are not synced
                is_exempt = is_directory and any(
                    each.startswith(f"{path}/") and (EXCLUDED_NAME in each.split("/") or self.is_withheld(each))
                    for each in side
                )
            if not is_exempt:
                self.fail(f"{laptop.name} reported success, but {path} differs: {local} {remote}")

    def act(self, place, near=""):
        """Let a user make one change, preferably to an entry that a sync is working on."""
        if self._actions_left:
            self._actions_left -= 1
            self.changes += 1
            entries = place.entries()
            near = near if near in entries else self.recent if self.recent in entries else ""
            self.random.choices(self._actions, self._weights)[0](place, entries, near)

    def before_step(self):
        """Cause any event that is due."""

    def _pick(self, entries, near, is_file=False):
        paths = sorted(path for path in entries if not (is_file and entries[path] is None) and LITTER not in path)
        if near in paths and self.random.random() < 0.7:
            return near
        return self.random.choice(paths) if paths else None

    def _name(self, place, entries, beside=None):
        """Return a path in an existing directory, which may be taken."""
        random = self.random
        directories = ["", *sorted(path for path in entries if entries[path] is None and path.count("/") < 2)]
        directory = parent(beside) if beside and random.random() < 0.6 else random.choice(directories)
        is_rare = random.random() < 0.03 and place is not self.server_place
        return place.spelled(join(directory, random.choice(self.rare_names if is_rare else self.names)))

    def _discard(self, entries, path, keeping=None):
        self.protected -= {content for each, content in entries.items() if is_within(each, path)} - {keeping}

    def _write(self, place, entries, near):
        path = self._pick(entries, near, is_file=True) if self.random.random() < 0.6 else None
        path = path or self._name(place, entries, near)
        if entries.get(path, b"") is not None:
            self._write_file(place, entries, path)

    def _write_file(self, place, entries, path):
        content = b"" if self.random.random() < 0.03 else b"%d" % next(self._contents)
        self.log(place.name, "writes", content, "to", path)
        self._discard(entries, path)
        self.protected |= {content} - {b""}
        place.write(path, content)

    def _write_boilerplate(self, place, entries, near):
        if (path := self._name(place, entries, near)) not in entries:
            self.log(place.name, "writes boilerplate to", path)
            place.write(path, BOILERPLATE)

    def _leave_litter(self, place, entries, near):
        """Show a directory in a file manager. Version 0.6.0 uploads the result."""
        path = join(parent(self._name(place, entries, near)), LITTER)
        self.log(place.name, "leaves", path)
        place.write(path, BOILERPLATE)

    def _make_project(self, place):
        entries = place.entries()
        if (path := self._name(place, entries)) not in entries:
            self.log(place.name, "makes the project", path)
            place.mkdir(path)
            place.write(f"{path}/a", BOILERPLATE)
            self._write_file(place, {}, f"{path}/b")

    def _replace_directory(self, place, entries, near):
        """Delete a directory and make a similar one, which gets its inode."""
        if path := self._pick_directory(entries, near):
            self._remove_entry(place, entries, path)
            self._make_project(place)

    def _pick_directory(self, entries, near):
        directories = {path: None for path, content in entries.items() if content is None}
        return self._pick(directories, near if near in directories else parent(near))

    def _rename_directory(self, place, entries, near):
        if source := self._pick_directory(entries, near):
            self._move(place, entries, source, self._name(place, entries, source))

    def _respell(self, place, entries, near):
        if source := self._pick(entries, near):
            name = source.rpartition("/")[2]
            if name.lower() in self.names:
                self._move(place, entries, source, join(parent(source), name.swapcase()))

    def _copy(self, place, entries, near):
        source = self._pick(entries, near, is_file=True)
        if source and (target := self._name(place, entries, source)) not in entries:
            self.log(place.name, "copies", source, "to", target)
            place.write(target, entries[source], source)

    def _mkdir(self, place, entries, near):
        if (path := self._name(place, entries, near)) not in entries:
            self.log(place.name, "makes", path)
            place.mkdir(path)

    def _remove(self, place, entries, near):
        if path := self._pick(entries, near):
            self._remove_entry(place, entries, path)

    def _remove_entry(self, place, entries, path):
        self.log(place.name, "removes", path)
        self._discard(entries, path)
        place.remove(path)

    def _rename(self, place, entries, near):
        if not (source := self._pick(entries, near)):
            return
        target = (
            near if near not in ("", source) and self.random.random() < 0.5 else self._name(place, entries, source)
        )
        self._move(place, entries, source, target)

    def _repeat_rename(self, place, entries, near):
        """Repeat or undo one of anybody's latest renames."""
        if self._renames:
            paths = self.random.choice(self._renames[-2:])
            self._move(place, entries, *sorted(paths, key=lambda path: (path not in entries, self.random.random())))

    def _rename_over_copy(self, place, entries, near):
        files = sorted(path for path in entries if entries[path] and LITTER not in path)
        if pairs := [
            (one, other) for one in files for other in files if one != other and entries[one] == entries[other]
        ]:
            self._move(place, entries, *self.random.choice(pairs))

    def _change_type(self, place, entries, near):
        if path := self._pick(entries, near):
            self._remove_entry(place, entries, path)
            if entries[path] is None:
                self._write_file(place, {}, path)
            else:
                place.mkdir(path)

    def _move(self, place, entries, source, target):
        if place.spelled(target) != source or parent(target) != parent(source):
            target = place.spelled(target)
        if (
            source not in entries
            or target.endswith(LITTER)
            or source in lineage(target)
            or (parent(target) and entries.get(parent(target), b"") is not None)
        ):
            return
        if target in entries and None in (entries[source], entries[target]):
            return
        self._renames.append((source, target))
        self.recent = target
        self.log(place.name, "renames", source, "to", target)
        self._discard(entries, target, keeping=entries[source])
        place.rename(source, target)
