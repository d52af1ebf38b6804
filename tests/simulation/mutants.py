"""
Cores with one rule broken, each with a seed whose simulation notices.

A simulation that finds nothing is worth something only if it would have found something. Each mutant breaks its
rule through a documented seam of the core, and nothing else.
"""

import os
import time
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass
from typing import Any

import msgspec

from callfs.raft.core import Core
from callfs.raft.election import Election
from callfs.raft.messages import Sender, VoteRequest
from callfs.raft.read_index import PendingRead, Reads
from callfs.raft.replication import Replication
from callfs.raft.types import HardState, PersistedState, RandomSource, Settings
from tests.simulation.scenario import SCENARIOS
from tests.simulation.simulation import Outcome, Simulation
from tests.simulation.world import CoreFactory


class NoPreVoteElection(Election):
    """Campaigns without a rehearsal."""

    def uses_pre_vote(self) -> bool:
        """Never."""
        return False


class NoPreVoteCore(Core):
    """PreVote is off (thesis 9.6)."""

    election_type = NoPreVoteElection


class UnsyncedReplication(Replication):
    """Counts the leader's own log as soon as it is in memory."""

    def own_match(self) -> int:
        """All of it, durable or not."""
        return self._state.log.last_index


class UnsyncedCore(Core):
    """A leader counts itself before its write is durable (thesis 10.2.1)."""

    replication_type = UnsyncedReplication


class CountingReplication(Replication):
    """Commits whatever a majority has."""

    def may_commit(self, index: int) -> bool:
        """Entries of earlier terms too."""
        return True


class CountingCore(Core):
    """Entries of earlier terms are committed by counting (thesis 3.6.2)."""

    replication_type = CountingReplication


class LocalReads(Reads):
    """Reads this node's copy as it is."""

    def request(self, token: int) -> None:
        """Serve it at once."""
        self._safe.append((0, [PendingRead(token, 0)]))


class LocalReadsCore(Core):
    """Reads are served without ReadIndex (thesis 6.4)."""

    reads_type = LocalReads


class LateJoiningReads(Reads):
    """Adds reads to a request that is already on its way."""

    def request(self, token: int) -> None:
        """Join the pending request, if there is one."""
        super().request(token)
        if self._query is not None:
            self._query.local_reads.append(self._waiting.pop())


class LateJoiningCore(Core):
    """A request confirms reads that began after it was sent."""

    reads_type = LateJoiningReads


class ReusedContextCore(Core):
    """Requests are numbered from 1 after each restart."""

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self._reads._context = 0


class EarlyAnswerReads(Reads):
    """Trusts the commit index that the leader had as a follower."""

    def knows_commit_index(self) -> bool:
        """Always."""
        return True


class EarlyAnswerCore(Core):
    """A new leader answers a follower before it has committed an entry."""

    reads_type = EarlyAnswerReads


class MinorityReads(Reads):
    """Takes any two nodes for a quorum."""

    def is_quorum_with(self, follower: Sender) -> bool:
        """Whenever the membership is committed."""
        return self._state.history.index <= self._state.commit


class MinorityReadsCore(Core):
    """A leader answers a follower although the others could have elected a new leader."""

    reads_type = MinorityReads


class ShortLogElection(Election):
    """Votes for candidates with shorter logs than its own."""

    def should_grant(self, sender: Sender, request: VoteRequest) -> bool:
        """Whoever asks first."""
        return request.pre_vote or self._state.vote in (None, sender.node_id)


class ShortLogCore(Core):
    """A vote goes to a log that isn't up to date (thesis 3.6.1)."""

    election_type = ShortLogElection


class NoCheckQuorumReplication(Replication):
    """Leads whoever hears it."""

    def quorum_active(self) -> bool:
        """So it thinks."""
        return True


class NoCheckQuorumCore(Core):
    """CheckQuorum is off (thesis 6.2)."""

    replication_type = NoCheckQuorumReplication


class NoVotePersistenceCore(Core):
    """A vote doesn't survive a restart (thesis 3.4, 3.8)."""

    def __init__(
        self, *, node_id: str, disk_id: str, saved: PersistedState, settings: Settings, random: RandomSource
    ) -> None:
        without_vote = HardState(saved.hard_state.term, None, saved.hard_state.commit)
        saved = msgspec.structs.replace(saved, hard_state=without_vote)
        super().__init__(node_id=node_id, disk_id=disk_id, saved=saved, settings=settings, random=random)


@dataclass(frozen=True, slots=True)
class Mutant:
    """
    A broken core.

    :param rules: what of the simulation may notice, any of them.
    :param scenario: where to look for it.
    :param seeds: some that catch it. One is enough: any change of the core shifts what a seed stands for, and with
        several it is seldom that new ones are needed.
    """

    core: CoreFactory
    rules: tuple[str, ...]
    scenario: str
    seeds: tuple[int, ...]

    def run(self, seed: int) -> Outcome:
        """Simulate it."""
        return Simulation(seed, self.scenario, self.core).run()

    def is_caught(self, outcome: Outcome) -> bool:
        """Whether the simulation found what is broken."""
        return outcome.violation.startswith(self.rules)


MUTANTS: Mapping[str, Mutant] = {
    "no PreVote": Mutant(NoPreVoteCore, ("a good leader stays",), "returning", (1, 2, 3)),
    "counts an unsynced leader": Mutant(UnsyncedCore, ("durable before committed",), "three", (2, 6, 9, 10)),
    "commits old terms by counting": Mutant(
        CountingCore, ("commit by counting in the own term",), "five", (4, 7, 21, 28, 30, 34)
    ),
    "reads without ReadIndex": Mutant(
        LocalReadsCore, ("linearizable reads", "linearizability"), "three", (1, 2, 3)
    ),
    "adds reads to a sent request": Mutant(LateJoiningCore, ("linearizable reads",), "reads", (9, 10, 29)),
    "reuses request IDs": Mutant(ReusedContextCore, ("linearizable reads",), "reads", (14, 16, 28)),
    "answers before its first commit": Mutant(EarlyAnswerCore, ("linearizable reads",), "reads", (3, 7, 9)),
    "answers with a minority": Mutant(MinorityReadsCore, ("linearizable reads",), "reads-five", (3, 8, 12)),
    "forgets votes": Mutant(
        NoVotePersistenceCore, ("one vote a term", "election safety"), "elections", (4, 1, 2, 6, 11, 12)
    ),
    "votes for short logs": Mutant(ShortLogCore, ("leader completeness",), "partitions", (1, 5, 6, 12, 15)),
    "no CheckQuorum": Mutant(NoCheckQuorumCore, ("an isolated leader resigns",), "partitions", (7, 8, 11, 5)),
}


def first_catch(name: str, seeds: Sequence[int]) -> Outcome | None:
    """What the first seed that catches a mutant came to; ``None`` if none does."""
    mutant = MUTANTS[name]
    outcomes = (mutant.run(seed) for seed in seeds)
    return next((outcome for outcome in outcomes if mutant.is_caught(outcome)), None)


def search(first: int, count: int) -> bool:
    """
    Look for a seed that catches each mutant, and print it.

    :param first: the first seed to try.
    :param count: how many to try before giving up.
    :returns: whether all were caught.
    """
    assert all(mutant.scenario in SCENARIOS for mutant in MUTANTS.values())
    caught = [_tell(name, outcome, spent) for name, outcome, spent in _searches(first, count)]
    print(f"{sum(caught)} of {len(caught)} mutants caught")
    return all(caught)


def _searches(first: int, count: int) -> Iterator[tuple[str, Outcome | None, float]]:
    with ProcessPoolExecutor(os.cpu_count()) as pool:
        began = time.monotonic()
        searches = {name: pool.submit(first_catch, name, range(first, first + count)) for name in MUTANTS}
        for name, found in searches.items():
            yield name, found.result(), time.monotonic() - began


def _tell(name: str, outcome: Outcome | None, spent: float) -> bool:
    if outcome is None:
        print(f"{name}: not caught, {spent:.1f} s", flush=True)
        return False
    violation = outcome.violation.splitlines()[0]
    print(
        f"{name}: seed {outcome.seed}, {spent:.1f} s\n    {violation}\n    {outcome.replay} --mutant '{name}'",
        flush=True,
    )
    return True
