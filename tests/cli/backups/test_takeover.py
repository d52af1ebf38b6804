"""Who may send to a repository, what expires there and what is restored, as installations move and grow."""

import json
import random

import pytest

from callfs.fs.changes.position import Position
from callfs.offline.continuity import Copy
from callfs.offline.generation import CLUSTER, About, Periods
from callfs.offline.lineage import Lineage
from callfs.offline.lines import is_diverged
from callfs.offline.offsite.snapshots import (
    next_snapshot,
    parse_snapshots,
    select_expired,
    select_snapshot,
    standing,
    tags_for,
)
from callfs.offline.reporting import CommandFailed
from tests.model.copies import Warnings

FIRST = Lineage()


class Tags:
    """The tags in a repository. The clock runs backwards, and no store knows its position."""

    def __init__(self):
        self.tags, self.at = {}, 10**15

    @property
    def snapshots(self):
        return parse_snapshots(json.dumps([{"id": name, "tags": tags} for name, tags in self.tags.items()]))

    def send(self, name, sender=FIRST, node="a@b", keep=9, is_forced=False, seen=None, **gaps):
        """Return whether the sender is the owner."""
        self.at -= 1
        about, copy = About(instance_id=node, store_id="store", at=self.at), Copy(sender, Position(), False, bool)
        new = next_snapshot(about, copy, self.snapshots if seen is None else seen, is_forced)._replace(**gaps)
        self.tags[name] = tags_for(new)
        own = standing(about, sender.id, new.about.line.number, self.snapshots)
        for each in select_expired(own, self.snapshots, keep, Periods(), new.has_gap, continued="node"):
            del self.tags[each.id]
        return not is_diverged(own)

    def newest(self, node=None):
        return select_snapshot(self.snapshots, None, node).id

    def warnings(self):
        select_snapshot(self.snapshots, None, None, report := Warnings())
        return report.text


def restored(name, parent=FIRST):
    return Lineage(name, (*parent.ancestors, parent.id))


@pytest.fixture
def tags():
    return Tags()


@pytest.mark.parametrize("seed", range(20))
def test_any_history_of_restores_has_one_owner(tags, seed):
    chance, installations, owner, used = random.Random(seed), [FIRST], FIRST, {FIRST.id}
    for step in map(str, range(60)):
        sender, is_forced = chance.choice(installations), chance.random() < 0.2
        if chance.random() < 0.2:
            installations.append(restored(step, sender))
        elif sender == owner or is_forced or sender.id not in used:
            assert tags.send(step, sender, chance.choice(["node", CLUSTER]), chance.choice([1, 3]), is_forced)
            owner = sender
            used |= {sender.id, *sender.ancestors}
            assert tags.newest() == step
        else:
            assert not tags.send(step, sender, "node")


def test_one_of_two_simultaneous_takeovers_wins(tags):
    tags.send("winner", restored("c"), seen=[])
    tags.send("loser", restored("b"), seen=[])
    assert not tags.send("refused", restored("b"))
    tags.send("next", restored("c"), keep=1)
    assert set(tags.tags) == {"loser", "refused", "next"}
    assert "loser" in tags.warnings()


def test_the_snapshots_of_an_earlier_form_age_out(tags):
    new = restored("new")
    for number, (sender, node) in enumerate([(FIRST, "node")] * 3 + [(FIRST, CLUSTER)] * 3 + [(new, "node")] * 3):
        tags.send(str(number), sender, node, keep=3)
        assert (list(tags.tags), tags.newest()) == (list(map(str, range(number + 1)))[-3:], str(number))


def test_jobs_that_share_a_repository_keep_their_snapshots(tags):
    for name, node in (("c1", CLUSTER), ("a1", "a"), ("b1", "b")):
        tags.send(name, node=node, keep=1)
    assert tags.newest("a") == "a1"
    with pytest.raises(CommandFailed, match="--snapshot"):
        tags.newest()
    tags.send("c2", node=CLUSTER, keep=1)
    assert set(tags.tags) == {"a1", "b1", "c2"}


def test_the_separate_numbers_of_release_0_5_are_not_compared(tags):
    for node, sequence in (("node", 50), (CLUSTER, 1)):
        tags.tags[node] = ["callfs", "store=store", f"node={node}", f"sequence={sequence}", "at=1"]
    with pytest.raises(CommandFailed, match="--snapshot"):
        tags.newest("node")


@pytest.mark.parametrize("node", ["node", CLUSTER])
@pytest.mark.parametrize("gap", [{"is_complete": False}, {"has_gap": True}], ids=str)
def test_backups_with_gaps_keep_the_last_complete_snapshot(tags, node, gap):
    tags.send("whole", node="node")
    for name in "abc":
        tags.send(name, node=node, keep=1, **gap)
    assert list(tags.tags) == ["whole", "c"]
    assert "whole" in tags.warnings()
    tags.send("again", node=node, keep=1)
    assert list(tags.tags) == ["again"]
