"""The election against an adversary that shows each node any earlier statuses of any other nodes."""

import random

import pytest
from msgspec.structs import replace

from callfs.migrations.raft import election
from callfs.migrations.raft.election import Copy, Download, Prepare, Status
from callfs.raft.membership import Member, Membership
from callfs.raft.types import SnapshotMeta

SEEDS = range(1500)


def statuses(*log_ends, learners=0):
    names = [f"n{number}" for number in range(len(log_ends))]
    voters = names[: len(names) - learners]
    membership = Membership(
        "cluster", tuple(Member(name, f"disk-{name}", "", "", name in voters) for name in names)
    )
    return [Status(name, f"disk-{name}", end, membership) for name, end in zip(names, log_ends, strict=True)]


class Election:
    def __init__(self, first):
        self.histories = {each.node_id: [each] for each in first}
        self.spares = {}
        self.steps = 0

    def latest(self):
        return [history[-1] for history in self.histories.values()]

    def step(self, name, peers):
        own = self.histories[name][-1]
        if own.chosen is not None:
            return
        own = replace(own, can_stand=election.can_stand(own, peers))
        self.steps += 1
        match election.next_step(own, peers, self.spares.get(name)):
            case Status() as status:
                own = status
            case Prepare():
                term, index = own.log_end
                meta = SnapshotMeta(index + 1, term, own.membership)
                own = replace(own, copy=Copy(f"{name}-{self.steps}", meta, 0, b""))
            case Download(holder):
                self.spares[name] = holder.copy
        self.histories[name].append(own)

    def settle(self):
        for _ in range(12):
            for name in self.histories:
                self.step(name, [each for each in self.latest() if each.node_id != name])


def violation(seed):
    rng = random.Random(seed)
    count, learners = rng.choice([(2, 0), (3, 0), (3, 0), (3, 0), (4, 1), (4, 0), (5, 0)])
    ends = [(1, rng.choice([5, 5, 5, 5, 6])) for _ in range(count)]
    committed = sorted(ends[: count - learners])[(count - learners - 1) // 2]
    world = Election(statuses(*ends, learners=learners))
    for _ in range(60):
        group = rng.sample(
            list(world.histories), rng.choice([count // 2 + 1, count // 2 + 1, rng.randint(1, count)])
        )
        for name in rng.choices(group, k=rng.randrange(1, count + 2)):
            others = [world.histories[other] for other in group if other != name]
            world.step(name, [each[-1] if rng.random() < 0.9 else rng.choice(each) for each in others])
    world.settle()
    chosen = {each.chosen for each in world.latest()}
    holders = [each for each in world.latest()[: count - learners] if each.copy is not None]
    if len(chosen) > 1 or None in chosen:
        return f"the nodes have chosen {chosen}"
    if 2 * len(holders) <= count - learners:
        return "only a minority has the chosen copy"
    return "a committed entry is lost" if holders[0].copy.meta.index <= committed[1] else None


def test_one_copy_with_all_committed_entries_is_chosen():
    assert {seed: found for seed in SEEDS if (found := violation(seed))} == {}


def forget_the_vote(own, peers, spare, next_step=election.next_step):
    holder = max(peers, key=lambda each: each.accepted, default=own)
    if holder.accepted > own.accepted:
        own = replace(own, vote=min(own.vote, holder.accepted))
    return next_step(own, peers, spare)


MUTANTS = {
    "the log does not count": (Status, "rank", property(lambda self: (self.accepted, (0, 0)))),
    "an accepted copy does not count": (Status, "rank", property(lambda self: self.log_end)),
    "a vote is no promise": (election, "next_step", forget_the_vote),
    "half of the voters suffice": (election, "majority", lambda count: count // 2),
    "learners count": (election, "is_voter", lambda *_: True),
}


@pytest.mark.parametrize("name", MUTANTS)
def test_a_broken_rule_is_noticed(name, monkeypatch):
    monkeypatch.setattr(*MUTANTS[name])
    assert any(map(violation, SEEDS))


def test_a_minority_does_nothing_and_names_the_others():
    own, second, _, _, _, learner = statuses(*[(1, 5)] * 6, learners=1)
    peers = [second, learner]
    assert not election.can_stand(own, peers)
    assert election.next_step(own, peers, None) is None
    assert election.missing_voters(own, peers) == ["n2", "n3", "n4"]


def test_a_member_on_another_disk_does_not_count():
    own, second, _ = statuses(*[(1, 5)] * 3)
    assert election.can_stand(own, [second])
    assert not election.can_stand(own, [replace(second, disk_id="new")])


def test_a_better_node_does_not_wait_for_a_candidate_that_it_cannot_vote_for():
    first, second, own = statuses((1, 5), (1, 5), (1, 6))
    candidate = replace(first, vote=election.Ballot(1, "n0"), can_stand=True)
    assert isinstance(election.next_step(replace(own, can_stand=True), [candidate, second], None), Prepare)


@pytest.mark.parametrize(("committed", "is_outdated"), [((3, 9), False), ((3, 10), True), ((4, 8), True)])
def test_a_copy_from_before_a_return_to_the_old_version_is_not_followed(committed, is_outdated):
    own, other = statuses((4, 20), (3, 9))
    peers = [replace(other, chosen="copy", copy_end=(3, 10))]
    assert election.outdated_peers(replace(own, committed=committed), peers) == ["n1"] * is_outdated
