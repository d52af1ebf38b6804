"""
The upgrade of a simulated cluster: nodes that have two versions, and the operator who installs the new one.

The election is the real one. Its statuses travel as messages here, so they are also lost, reordered and replayed.
"""

import random
from collections import Counter
from dataclasses import dataclass

from msgspec.structs import replace

from callfs.migrations.raft import election
from callfs.migrations.raft.election import UNKNOWN_COPY, Copy, Download, Prepare, Status
from callfs.migrations.raft.files import first_status, first_write
from callfs.raft.membership import NO_MEMBERSHIP
from callfs.raft.messages import Entry, EntryKind
from callfs.raft.types import SnapshotMeta
from tests.simulation.invariants import Violation
from tests.simulation.machine import Machine
from tests.simulation.node import Node
from tests.simulation.schedule import MILLISECONDS

STATUS_LIFETIME = 150 * MILLISECONDS
"""How long a status counts as the answer to the latest poll."""
CRASH_CHANCE = 0.04
"""The chance that a node crashes just before a step becomes durable, and again just after."""
CUT_CHANCE = 0.08
"""The chance that a node is cut off just after it has stored a status."""


@dataclass(frozen=True, slots=True)
class Versioned:
    """A message with the version of its sender. The other version refuses it."""

    is_new: bool
    message: object

    def __str__(self):
        return str(self.message)


@dataclass(frozen=True, slots=True)
class Migrated:
    """The content of a copy, and the entries that it has applied under the new rules."""

    copy: Copy
    state: Machine
    tail: list[Entry]


@dataclass(frozen=True, slots=True)
class GetCopy:
    copy_id: str


class UpgradedNode(Node):
    """A node that starts with the old version. With the new one, it takes part in the takeover first."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.contents.has_old_format = True
        self.is_new = self.is_dead = self.is_waiting = False
        self.may_crash = True
        self.copies = {}
        """The durable copies on its disk."""
        self.peers = []
        self.seen = Counter()
        """What has happened in the takeover, for the test that the seeds reach every case."""

    @property
    def leads(self):
        return not self.is_waiting and super().leads

    def membership(self):
        return self.contents.membership() if self.is_waiting else super().membership()

    def describe(self):
        return self._status if self.up and self.is_waiting else super().describe()

    def install(self, is_new):
        """Restart with a version. The old one refuses a node that has stored a status, which then keeps the new."""
        if is_new != self.is_new and (is_new or (self.contents.has_old_format and self.contents.takeover is None)):
            self.crash(False)
            self.is_new = is_new
            self.world.note(self.name, "is upgraded" if is_new else "is downgraded")
            self.seen["downgrade"] += not is_new

    def start(self):
        if self.up or self.is_dead:
            return
        self.is_waiting = self.is_new and self.contents.has_old_format
        if not self.is_waiting:
            super().start()
            return
        if self._power_failed:
            self.machine = self.contents.state.copy()
        self._power_failed = False
        self._status = self.contents.takeover or self._first_status()
        self._heard, self._spare, self._is_busy, self._wanted = {}, None, False, None
        self.begin_life()

    def _first_status(self):
        saved = self.contents.saved(self.machine)
        status = first_status(self.name, self.contents.disk_id, saved)
        was_contacted = status.membership.members or saved.hard_state.term
        return status if was_contacted else replace(status, chosen=UNKNOWN_COPY)

    # A waiting node has no core.

    def input(self, act, *arguments):
        if not self.is_waiting or act in (self.tick, self._receive, self._complete):
            super().input(act, *arguments)

    def turn(self):
        if not self.is_waiting:
            super().turn()

    def send(self, to, message):
        sender = None if self.is_waiting else self._sender
        self.world.network.send(self.name, to, (sender, Versioned(self.is_new, message)))

    def _receive(self, sender, versioned):
        if versioned.is_new != self.is_new:
            return
        match versioned.message:
            case Status() as status if self.is_waiting:
                self._heard[status.node_id] = (self.world.schedule.now, status)
            case Status(node_id, chosen=None):
                self._answer_late_node(node_id)
            case (GetCopy(copy_id), name) if self.is_waiting and copy_id in self.copies:
                self.send(name, self.copies[copy_id])
            case Migrated() as migrated if self.is_waiting and migrated.copy.id == self._wanted:
                self._wanted = None
                self._begin(migrated)
            case Status() | Migrated() | (GetCopy(), _):
                pass
            case message if not self.is_waiting:
                super()._receive(sender, message)

    def _answer_late_node(self, name):
        if self.contents.takeover is not None:
            self.send(name, self.contents.takeover)
        elif self.machine.index:
            self.send(name, Status(self.name, self.contents.disk_id, chosen=UNKNOWN_COPY))

    def tick(self):
        if not self.is_waiting:
            super().tick()
            return
        if not self._is_busy:
            self._poll()
        for name in self.peers if self.up and self.is_waiting else ():
            if self._status.chosen is None or self.contents.takeover is not None:
                self.send(name, self._status)

    def _poll(self):
        if self._status.chosen is not None:
            self._finish()
            return
        oldest = self.world.schedule.now - STATUS_LIFETIME
        peers = [status for at, status in self._heard.values() if at >= oldest]
        if outdated := election.outdated_peers(self._status, peers):
            raise Violation("leader completeness", f"{self.name} has committed more than {outdated}")
        own = self._status = replace(self._status, can_stand=election.can_stand(self._status, peers))
        match election.next_step(own, peers, self._spare):
            case Status() as status:
                self._begin(status)
            case Prepare():
                self._discard_copies()
                self._begin(self._prepare())
            case Download(holder):
                self._discard_copies()
                self._wanted = holder.copy.id
                self.send(holder.node_id, (GetCopy(holder.copy.id), self.name))

    def _discard_copies(self):
        kept = self._status.copy
        self._spare, self.copies = None, {} if kept is None else {kept.id: self.copies[kept.id]}

    def _prepare(self):
        saved, state = self.contents.saved(self.machine), self.machine.copy()
        state.migrated_at = state.index
        tail = [entry for entry in saved.entries if entry.index > state.index]
        term, index = self._status.log_end
        self.seen["tail"] += bool(tail)
        tail.append(Entry(index + 1, term, EntryKind.NOOP, b""))
        for entry in tail:
            is_command = entry.kind is EntryKind.COMMAND
            state.apply(entry, self.world.commands[int.from_bytes(entry.data)] if is_command else None)
        return Migrated(Copy(f"{self.name}-{self.world.schedule.now}", state.meta, 0, b""), state, tail)

    def _begin(self, result):
        """Let a step take some time, during which the node shows its earlier status."""
        self._is_busy = True
        self.later(self.world.rng.randrange(40 * MILLISECONDS), self._complete, result)

    def _complete(self, result):
        if self._crashes():
            return
        self._is_busy = False
        if isinstance(result, Status):
            self.world.note(self.name, f"stores {result}")
            self._status = self.contents.takeover = result
            self.seen["second ballot"] += result.vote.number > 1
            self.seen["replaced copy"] += len(self.copies) > 1 and result.accepted == result.vote
            if self.may_crash and self.world.rng.random() < CUT_CHANCE:
                self.world.network.cut_off([self.name], self.peers)
        else:
            self.copies[result.copy.id] = result
            if result.copy.id.startswith(f"{self.name}-") and self._status.copy is None:
                self._status = replace(self._status, copy=result.copy)
            else:
                self._spare = result.copy
        self._crashes()

    def _crashes(self):
        if not self.may_crash or self.world.rng.random() >= CRASH_CHANCE:
            return False
        self.crash(self.world.rng.random() < 0.5)
        self.world.schedule.after(self.world.rng.randrange(400 * MILLISECONDS), self.start)
        return True

    def _finish(self):
        status, state = self._status, self.machine.copy()
        if status.copy is None:
            state.meta = SnapshotMeta(0, 0, NO_MEMBERSHIP)
            self.seen["late node"] += bool(status.membership.members)
            if status.membership.members and self.world.invariants.chosen is None and not status.chosen:
                raise Violation("one copy is chosen", f"{self.name} drops its log, although none is")
        else:
            migrated = self.copies[status.copy.id]
            state = migrated.state
            self.world.invariants.chooses(self.label, status.copy.id, migrated.tail)
            self.seen["learner"] += any(not each.voter for each in state.meta.membership.members)
        self.exchange(state)
        if self._crashes():
            return
        self.contents.store(first_write(self.contents.hard_state, state.meta))
        self.contents.has_old_format = False
        self.end_life()
        self.start()


class Upgrade:
    """The operator, who upgrades the nodes together or one by one, and sometimes downgrades one again."""

    def __init__(self, cluster, scenario, rng: random.Random):
        self.nodes = [cluster[name] for name in cluster.names()]
        self._cluster, self._scenario, self._rng = cluster, scenario, rng
        self._schedule = cluster.world.schedule
        self._is_over = False
        for node in self.nodes:
            node.peers = [name for name in cluster.names() if name != node.name]

    def begin(self):
        rng, duration = self._rng, self._scenario.duration
        first = rng.randrange(duration // 3, duration * 2 // 3)
        spread = rng.choice((20 * MILLISECONDS, duration // 3))
        for node in self.nodes:
            at = first + rng.randrange(spread)
            self._schedule.after(at, self._install, node, True)
            if rng.random() < 0.15:
                self._schedule.after(at + rng.randrange(duration // 4), self._install, node, False)
        if self._scenario.dead:
            self._schedule.after(rng.randrange(duration), self._kill, rng.choice(self.nodes))
        if self._scenario.learner:
            *voters, learner = self._cluster.names()
            self._cluster.network.cut_off([learner], voters)

    def _install(self, node, is_new):
        if not self._is_over:
            node.install(is_new)
            self._schedule.after(self._rng.randrange(100 * MILLISECONDS), node.start)

    def _kill(self, node):
        node.crash(True)
        node.is_dead = True

    def finish(self):
        """Upgrade the remaining nodes."""
        self._is_over = True
        for node in self.nodes:
            node.may_crash = False
            node.install(True)
            node.start()

    def has_leader(self):
        return self._cluster.leader() is not None

    def revive(self):
        """Start the dead node, now that the others have taken over without it."""
        for node in self.nodes:
            node.is_dead = False
            node.start()
