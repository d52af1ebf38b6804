"""Random histories of a device and another member, and the tree that undoing the device must leave."""

import random
from dataclasses import dataclass
from itertools import count
from unittest import mock

from callfs.fs.history import service
from tests.fs.limited_rollback import LAPTOP, MEMBER, OWNER, LimitedRollbackCase
from tests.tiers import sized


@dataclass(eq=False)
class Node:
    """An entry. Each field is a pair: the actual value, and the last that anybody but the laptop has given it."""

    parent: list
    name: list
    content: list
    exists: list

    def chain(self, view=0):
        return [*(self.parent[view].chain(view) if self.parent[view] else ()), self]

    def path(self, view=0):
        return "/".join(each.name[view] for each in self.chain(view))

    def is_live(self, view=0):
        return all(each.exists[view] for each in self.chain(view))


class Days:
    """The laptop reuses any free name. The others choose new ones, and ignore the laptop's own entries."""

    def __init__(self, case, seed):
        self.case, self.random, self.numbers = case, random.Random(seed), count()
        self.nodes = [Node([None] * 2, ["/s"] * 2, [None] * 2, [True] * 2)]

    def files(self, view):
        return {
            each.path(view): each.content[view] for each in self.nodes if each.content[0] and each.is_live(view)
        }

    async def act(self, who, action):
        case, pick, views = self.case, self.random.choice, 1 if who is LAPTOP else 2
        live = [each for each in self.nodes if each.is_live()]
        usable = [each for each in live if who is LAPTOP or each.exists[1]]
        node, parent = pick(usable), pick([each for each in usable if not each.content[0]])
        is_file = action == "create" or (action != "mkdir" and node.content[0])
        name, data = f"{'f' if is_file else 'd'}{next(self.numbers)}", b"%d" % next(self.numbers)
        if who is LAPTOP and self.random.random() < 0.6:
            name = pick(
                [
                    name,
                    *(
                        each.name[1]
                        for each in self.nodes
                        if each.parent[1] is parent and each.name[1][0] == name[0]
                    ),
                ]
            )
        if who is LAPTOP and action == "move" and is_file and self.random.random() < 0.3:
            target = pick([each for each in live if each.content[0]])
            parent, name = target.parent[0], target.name[0]
        path = f"{parent.path()}/{name}"
        occupant = next((each for each in live if each.path() == path), None)
        if action in ("create", "mkdir") and not occupant:
            await (case.put(path, data, who) if is_file else case.mkdir(path, who))
            self.nodes.append(Node([parent] * 2, [name] * 2, [data if is_file else None] * 2, [True, views == 2]))
        elif action in ("write", "over", "aside", "delete") and is_file:
            await (
                case.put(node.path(), data, who) if action == "write" else case.save(node.path(), data, who, action)
            )
            node.content[:views] = [data] * views
        elif action == "move" and node is not occupant and (is_file or not occupant):
            if any(node in parent.chain(view) for view in range(views)):
                return
            await case.rename(
                node.path(),
                path,
                who,
                overwrite=True,
                is_save=bool(occupant) and pick((True, False)) and node.exists[1],
            )
            node.parent[:views], node.name[:views] = [parent] * views, [name] * views
            if occupant:
                occupant.exists[0] = False
        elif action == "remove" and node.parent[0] and (is_file or who is LAPTOP):
            await case.remove(node.path(), who)
            node.exists[:views] = [False] * views
        else:
            return
        print(who.user, action, node.path(1), node.path(), path, data)  # shown after a failure
        await case.advance(pick((1, 1, 700)))


class TestRandomHistories(LimitedRollbackCase):
    timeout = 120

    async def check(self, seed):
        days = Days(self, seed)
        for action in ["mkdir"] * 3 + ["create"] * 6:
            await days.act(days.random.choice((OWNER, MEMBER)), action)
        to = await self.moment()
        actions = ["create", "mkdir", "write", "write", "over", "aside", "delete", "move", "move", "move", "remove"]
        for _ in range(50):
            await days.act(days.random.choice((LAPTOP, LAPTOP, MEMBER)), days.random.choice(actions))
        assert await self.state("/s") == days.files(0)
        options = days.random.choice(({}, {"user": "ann"}))
        with mock.patch.object(service, "MAX_EXAMINED", days.random.choice((1, 7, 1000))):
            if seed % 3 == 0:
                async for _ in self.pages(to, **options):
                    if days.random.random() < 0.1:
                        break  # it is interrupted, and starts again
            steps = await self.undo(to, **options)
        assert not [each for each in steps if each.startswith("problem")], self.reasons
        assert (await self.state("/s"), self.warnings) == (days.files(1), [])


# These seeds nest directories the other way round, and move files over others that have versions.
for _seed in sorted({*range(sized(8, 160)), 16, 72, 82, 88}):
    setattr(TestRandomHistories, f"test_seed_{_seed}", lambda self, seed=_seed: self.check(seed))
