"""
Random work in a tree with expiry policies. The oracle is written from the manual, and knows only paths and times.

No file may go before its time (rule 6), and none may outlast it by a run of the job (rule 5).
"""

import random
from dataclasses import dataclass
from itertools import count

from callfs import paths
from tests.fs.test_expiring_files import ExpiryCase
from tests.model.seeds import chosen_seeds
from tests.support.engine import ALICE
from tests.tiers import sized

_WEEK = 7 * 86_400


@dataclass
class Entry:
    """
    :param since: when it was last written, moved or restored.
    :param period: the period that a directory sets, which it did at ``set_at``.
    :param unset_at: when it last began to inherit a period.
    """

    is_file: bool
    since: float
    period: int | None = None
    set_at: float = 0
    unset_at: float = 0


class TestRandomWork(ExpiryCase):
    timeout = 120

    def take(self, top):
        """Remove a tree from the oracle, and return it by relative path."""
        return {path[len(top) :]: self.tree.pop(path) for path in list(self.tree) if paths.is_within(path, top)}

    def place(self, top, entries):
        self.tree |= {top + path: entry for path, entry in entries.items()}
        self.tree[top].since = self.clock.seconds()

    def policy_above(self, path):
        found = [each for each in paths.ancestors(path) if each in self.tree and self.tree[each].period is not None]
        return found[-1] if found and self.tree[found[-1]].period else None

    def is_due(self, path):
        if (top := self.policy_above(path)) is None:
            return False
        chain = [self.tree[each] for each in (*paths.ancestors(path), path) if each in self.tree]
        since = max(self.tree[top].set_at, *(max(each.since, each.unset_at) for each in chain))
        return since + self.tree[top].period <= self.clock.seconds()

    def expire_in_oracle(self):
        for path in [path for path, entry in self.tree.items() if entry.is_file and self.is_due(path)]:
            del self.tree[path]
            while self.tree[path := paths.parent(path)].period is None and self.is_due(path):
                if any(paths.parent(each) == path for each in self.tree):
                    break
                del self.tree[path]

    async def set_period(self, path, period):
        await self.expire(path, period)
        entry, now = self.tree[path], self.clock.seconds()
        if period is None and entry.period is not None and self.policy_above(path):
            entry.unset_at = now
        if period != entry.period:
            entry.period, entry.set_at = period, now

    async def act(self, choice, name):
        session, now = self.filesystem.session(ALICE), self.clock.seconds()
        directory = choice([path for path, entry in self.tree.items() if not entry.is_file])
        new, old = f"{directory}/{name}", choice(list(self.tree))
        match choice(["create"] * 5 + ["mkdir", "policy", "move"] * 2 + ["write", "remove", "restore", "restart"]):
            case "create":
                await self.put(new, mtime=1)
                self.tree[new] = Entry(True, now)
            case "mkdir":
                await session.create_directory(new)
                self.tree[new] = Entry(False, now)
            case "policy":
                await self.set_period(directory, choice((None, None, 0, 40, 100, 100)))
            case "move" if not paths.is_within(new, old):
                await self.move(old, new)
                self.place(new, self.take(old))
            case "write" if self.tree[old].is_file:
                await self.put(old, mtime=1)
                self.tree[old].since = now
            case "remove" if old != "/d" and self.deleted is None:
                await session.remove(old, recursive=True)
                self.deleted = (old, await self.store.get(paths.parent(old)), self.take(old))
            case "restore" if self.deleted is not None:
                (path, parent, entries), self.deleted = self.deleted, None
                if (current := await self.store.get(parent.path)) is not None and current.id == parent.id:
                    await self.filesystem.history.restore(ALICE, path)
                    self.place(path, entries)
            case "restart":
                self.restart()

    async def check(self, seed):
        choice, names = random.Random(seed).choice, count()
        self.tree, self.deleted = {"/d": Entry(False, 0)}, None
        await self.keep("/", keep=_WEEK)
        await self.set_period("/d", 100)
        for _ in range(30):
            for _ in range(choice((1, 3, 8))):
                await self.act(choice, next(names))
            left = await self.after(choice((1, 10, 39, 60)))
            self.expire_in_oracle()
            assert {"/d", *(f"/d/{each}" for each in left)} == self.tree.keys()
        assert await self.store.verify() == []


for _seed in chosen_seeds(range(sized(4, 30))):
    setattr(TestRandomWork, f"test_seed_{_seed}", lambda self, seed=_seed: self.check(seed))
