"""
Copies of one store that back up to one place. The epochs, positions, lines, tags and choices are the product's.

A store is only its record table. The oracle numbers the changes to the tree, and knows which of them each copy
and each backup has.
"""

import copy
import json
import re
import shutil
from itertools import count

import msgspec
from msgspec.structs import replace
from twisted.internet.defer import succeed

from callfs.fs.changes.epochs import begin_epoch
from callfs.fs.changes.position import POSITION_KEY, as_record, has_other_entry, note_rewind, read_position
from callfs.metadata.export_format import TableRecord
from callfs.metadata.feed import CHANGES, Change, ChangeKind, EntryState, name_of
from callfs.offline.backup.retention import select_kept
from callfs.offline.choice import select_backup
from callfs.offline.continuity import Copy, place
from callfs.offline.generation import MANIFEST, About, NoBackup, Periods, backups_of, name_for, version_for
from callfs.offline.lineage import as_new_installation, read_lineage
from callfs.offline.lines import is_diverged, may_expire
from callfs.offline.offsite import snapshots
from callfs.offline.reporting import CommandFailed, Reporter
from callfs.offline.source import seen_in
from callfs.paths import HIDDEN_PREFIX

DAY = 86_400_000_000
NODE = "node"


def run(coroutine):
    try:
        coroutine.send(None)
    except StopIteration as done:
        return done.value
    raise AssertionError("the coroutine has waited")


class Store:
    store_id = "store"

    def __init__(self, world, table=(), changes=()):
        self.world, self.table, self.changes, self.offset = world, dict(table), list(changes), 0

    def records(self, start, end, limit=1000, reverse=False):
        keys = sorted((key for key in self.table if start <= key < end), reverse=reverse)
        return succeed([(key, self.table[key]) for key in keys[:limit]])

    def apply(self, command):
        self.table.update((each.key, each.new) for each in command.writes)
        return succeed(None)

    def now(self):
        return self.world.tick() + self.offset

    def start(self):
        run(begin_epoch(self, 0, self.world.random.randbytes))
        return self

    def _append(self, kind, path):
        last = run(CHANGES.read_last(self))
        state = EntryState(path, "", (), 0, 0, "")
        change = Change(kind, self.now(), "", self.world.random.randbytes(8).hex(), None, None, state)
        self.table[CHANGES.prefix + name_of(1 + int(last.name if last else 0))] = msgspec.msgpack.encode(change)

    def write(self):
        self._append(ChangeKind.CREATE, "/file")
        self.changes.append(next(self.world.numbers))
        return self

    def expire_history(self):
        self._append(ChangeKind.DELETE, f"{HIDDEN_PREFIX}history/item")

    def trim(self, kept):
        for key in sorted(each for each in self.table if each.startswith(CHANGES.prefix))[:-kept]:
            del self.table[key]

    def clone(self):
        """Return a copy of the disk and the memory."""
        other = copy.copy(self)
        other.table, other.changes = dict(self.table), list(self.changes)
        return other

    def rewound_to(self, earlier):
        store = earlier.clone()
        if self.world.random.random() < 0.3:  # the nodes notice it late
            store.write()
        run(note_rewind(store, 0, self.world.random.randbytes))
        return store

    def export(self, position):
        kept = [
            TableRecord(key=key, value=value) for key, value in self.table.items() if key.startswith("recovery/")
        ]
        return [*(each for each in kept if each.key != POSITION_KEY), as_record(position)]

    def migrated(self):
        return imported(self.world, self.export(run(read_position(self))), self.changes)


def imported(world, records, changes):
    store = Store(world, {each.key: each.value for each in records}, changes)
    store._append(ChangeKind.RESCAN, "/")
    return store.start()


class Warnings(Reporter):
    text = ""

    def warn(self, message):
        self.text += f"{message}\n"


class Destination:
    """
    A directory or repository.

    :ivar contents: the export and the changes of each backup that was ever made, by name.
    """

    def __init__(self, world):
        self.world, self.contents = world, {}

    def changes(self, name):
        return self.contents[name][1]

    def back_up(self, store, keep=2, is_forced=False, node=NODE, may_lag=False):
        """Return the name of the new backup, and whether the store has diverged."""
        earlier = [each.position for each in self.manifests().values() if each.instance_id == node]
        position = run(read_position(store, reversed(earlier)))
        state = Copy(run(read_lineage(store)), position, may_lag, lambda point: run(has_other_entry(store, point)))
        about = About(instance_id=node, store_id=store.store_id, at=store.now(), version=version_for(node, False))
        name, about = self._add(about, state, keep, is_forced)
        self.contents[name] = store.export(position), list(store.changes)
        return name, is_diverged(about)

    def choose(self):
        """Return the backup that a restore uses, if any, and the others that it names."""
        report = Warnings()
        try:
            chosen = self._select(report)
        except (CommandFailed, NoBackup) as error:
            chosen, report.text = None, str(error)
        return chosen, set(re.findall(self.selector, report.text))

    def restore(self, name):
        records, changes = self.contents[name]
        return imported(self.world, as_new_installation(records, seen_in(list(self.manifests().values()))), changes)


class Directory(Destination):
    selector = r"/(\d{4}-[\dT-]+Z-\d+)"

    def __init__(self, world, path):
        super().__init__(world)
        self.path = path

    def manifests(self):
        return {path.name: about for path, about in backups_of(self.path, Store.store_id).items()}

    def _add(self, about, state, keep, is_forced):
        found = self.manifests()
        series = {name: each for name, each in found.items() if each.instance_id == about.instance_id}
        about = replace(about, sequence=1 + max((each.sequence for each in series.values()), default=0))
        about = place(about, state, list(found.values()), is_forced)
        name = f"{name_for(about.at)}-{len(self.contents)}"
        (self.path / name).mkdir()
        (self.path / name / MANIFEST).write_bytes(msgspec.json.encode(about))
        own = {key: each for key, each in {**series, name: about}.items() if may_expire(about, each)}
        kept = select_kept(list(own.values()), keep, Periods())
        for index, key in enumerate(own):
            if index not in kept:
                shutil.rmtree(self.path / key)
        return name, about

    def _select(self, report):
        return select_backup(self.path, NODE, 2**54, None, report).name


class Repository(Destination):
    selector = r"--snapshot (\d{8})"

    def __init__(self, world, _path=None):
        super().__init__(world)
        self.tags = {}

    @property
    def snapshots(self):
        return snapshots.parse_snapshots(json.dumps([{"id": key, "tags": tags} for key, tags in self.tags.items()]))

    def manifests(self):
        return {each.id: each.about for each in self.snapshots}

    def _add(self, about, state, keep, is_forced):
        new, name = snapshots.next_snapshot(about, state, self.snapshots, is_forced), f"{len(self.contents):08}"
        self.tags[name] = snapshots.tags_for(new)
        present = self.snapshots
        own = snapshots.standing(about, state.lineage.id, new.about.line.number, present)
        assert is_diverged(own) == is_diverged(new.about)
        for each in snapshots.select_expired(own, present, keep, Periods(), False, continued=NODE):
            del self.tags[each.id]
        return name, own

    def _select(self, report):
        return snapshots.select_snapshot(self.snapshots, None, NODE, report).id


class World:
    def __init__(self, random):
        self.random, self.numbers, self._time = random, count(1), 20_000 * DAY

    def tick(self):
        self._time += 1_000_000
        return self._time

    def new_store(self):
        return Store(self).start().write()
