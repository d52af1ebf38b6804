"""
A CallFS node for ``benchmarks.raft``: ``python -m benchmarks.raft_node STATE DIRECTORY ID ID=ADDRESS ...``.

The node uses the daemon's log, transport and metrics. ``STATE`` selects the state machine. ``metadata`` is the
daemon's, and each entry creates a directory. ``light`` only counts entries in memory, which isolates the cost of
Raft itself.
"""

from __future__ import annotations

import json
import random
import secrets
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from twisted.internet import reactor as global_reactor
from twisted.internet.defer import Deferred, succeed
from twisted.internet.stdio import StandardIO
from twisted.internet.task import deferLater, react
from twisted.protocols.basic import LineOnlyReceiver
from twisted.python.threadpool import ThreadPool
from zope.interface import implementer

from benchmarks.raft_loads import ENTRY_BYTES, ConcurrentLoad, DoneCallback, SequentialLoad
from callfs.cluster.interfaces import ISnapshot, IStateMachine, Outcome, SnapshotMeta, Step
from callfs.cluster.log.writer import DiskLog
from callfs.cluster.metrics import ClusterMetrics
from callfs.cluster.node import RaftNode
from callfs.cluster.settings import ClusterSettings
from callfs.cluster.transport.transport import PeerTransport
from callfs.ids import new_inode_id
from callfs.metadata.commands import CreateDirectory
from callfs.metadata.raft.codec import encode_command
from callfs.metadata.raft.state_machine import MetadataState
from callfs.metadata.raft.store import ReplicatedStore
from callfs.model import Principal
from callfs.raft.membership import NO_MEMBERSHIP
from callfs.raft.types import Role
from callfs.telemetry.metrics import Metrics

reactor: Any = global_reactor


@implementer(IStateMachine)
class CountingState:
    """A state machine that counts entries and persists nothing. It supports no restarts or membership changes."""

    command_version = 1

    def __init__(self) -> None:
        self._count = 0
        self._index = 0
        self._term = 0
        self._membership = NO_MEMBERSHIP

    def open(self) -> Deferred[SnapshotMeta]:
        """Start with an empty state."""
        return succeed(SnapshotMeta(0, 0, NO_MEMBERSHIP))

    def apply(self, steps: Sequence[Step]) -> Deferred[Sequence[Outcome]]:
        """Count the entries that contain a request."""
        outcomes: list[Outcome] = []
        for step in steps:
            if step.request is None:
                outcomes.append(None)
            else:
                self._count += 1
                outcomes.append(b"%d" % self._count)
        self._index = steps[-1].index
        return succeed(outcomes)

    def checkpoint(self) -> Deferred[int]:
        """Report the applied index as if it were durable."""
        return succeed(self._index)

    def snapshot(self) -> Deferred[ISnapshot]:
        """Raise ``NotImplementedError``: no node joins later, so no snapshot is needed."""
        raise NotImplementedError

    def install(self, file: Path, meta: SnapshotMeta) -> Deferred[None]:
        """Raise ``NotImplementedError``: no node falls far enough behind to need a snapshot."""
        raise NotImplementedError

    def close(self) -> Deferred[None]:
        """Do nothing, because there is nothing to close."""
        return succeed(None)


class Operations:
    """
    The operations that the benchmark can run on the node.

    :param store: the replicated store on top of the node, or ``None`` for the light state machine.
    """

    def __init__(self, node: RaftNode, node_id: str, store: ReplicatedStore | None) -> None:
        self._node = node
        self._node_id = node_id
        self._store = store
        self._token_bytes = secrets.token_bytes
        self._entry = bytes(ENTRY_BYTES)
        self._created = 0

    def write(self, on_done: DoneCallback) -> None:
        """Propose one entry."""
        result: Deferred[Any]
        result = self._node.propose(self._entry) if self._store is None else self._store.apply(self._command())
        result.addCallbacks(lambda _: on_done(), _abort)

    def read(self, on_done: DoneCallback) -> None:
        """
        Perform one linearizable read: a directory lookup, or only a read barrier with the light state machine.
        """
        result: Deferred[Any]
        result = self._node.read_barrier() if self._store is None else self._store.get("/n1-1")
        result.addCallbacks(lambda _: on_done(), _abort)

    def entry_bytes(self) -> int:
        """Return the size of an encoded command."""
        return len(self._entry if self._store is None else encode_command(self._command()))

    def is_leader(self) -> bool:
        """Return whether this node is the leader."""
        return self._node.status().raft.role is Role.LEADER

    def _command(self) -> CreateDirectory:
        self._created += 1
        now = time.time_ns() // 1000
        return CreateDirectory(
            at=now,
            principal=Principal("alice"),
            path=f"/{self._node_id}-{self._created}",
            inode_id=new_inode_id(now, self._token_bytes),
            parent_ids=(),
        )


def _abort(failure: Any) -> None:
    failure.printTraceback()
    reactor.stop()


class ControlProtocol(LineOnlyReceiver):
    """A protocol that executes the commands read from standard input."""

    delimiter = b"\n"

    def __init__(self, operations: Operations) -> None:
        self._operations = operations

    def lineReceived(self, line: bytes) -> None:
        """Execute one command."""
        command = json.loads(line)
        start: Callable[[DoneCallback], None] = (
            self._operations.read if command.get("what") == "read" else self._operations.write
        )
        if command["do"] == "load":
            ConcurrentLoad(start, command["in_flight"], command["seconds"], self._respond)
        elif command["do"] == "alone":
            SequentialLoad(start, command["count"], self._respond)
        elif command["do"] == "leads":
            self._respond(self._operations.is_leader())
        elif command["do"] == "entry_bytes":
            self._respond(self._operations.entry_bytes())
        else:
            self._respond(time.process_time())

    def connectionLost(self, reason: Any = None) -> None:
        """Stop the reactor when standard input is closed."""
        if reactor.running:
            reactor.stop()

    def _respond(self, response: Any) -> None:
        self.sendLine(json.dumps(response).encode())  # type: ignore[no-untyped-call]


async def run(kind: str, directory: Path, node_id: str, peers: dict[str, str]) -> None:
    """Run the node until standard input is closed."""
    pool, query_pool = ThreadPool(0, 10), ThreadPool(0, 2)
    for each in (pool, query_pool):
        each.start()
        reactor.addSystemEventTrigger("during", "shutdown", each.stop)
    metrics = Metrics()
    observer = ClusterMetrics(metrics.registry, metrics.error)
    state: CountingState | MetadataState = CountingState()
    if kind == "metadata":
        state = MetadataState(
            directory,
            reactor=reactor,
            pool=pool,
            query_pool=query_pool,
            token_bytes=secrets.token_bytes,
            op_timeout_seconds=10,
            observer=metrics,
        )
    node = RaftNode(
        ClusterSettings(node_id=node_id, raft_address=peers[node_id], bootstrap=node_id == min(peers), peers=peers),
        reactor=reactor,
        pool=pool,
        log=DiskLog(
            directory, node_id, reactor=reactor, token_bytes=secrets.token_bytes, monotonic=reactor.seconds
        ),
        state=state,
        transport=PeerTransport(
            peers[node_id],
            reactor=reactor,
            secrets=lambda: [b"secret"],
            token_bytes=secrets.token_bytes,
            random=random.random,
            observer=observer,
        ),
        wall_clock=lambda: time.time_ns() // 1000,
        random=random.SystemRandom(),
        token_bytes=secrets.token_bytes,
        observer=observer,
        on_failed=lambda reason: print("failed:", reason, file=sys.stderr, flush=True),
    )
    await node.start()
    store = None
    if isinstance(state, MetadataState):
        store = ReplicatedStore(node, state)
        await store.open()
    while node.status().raft.leader is None:
        await deferLater(reactor, 0.05)
    StandardIO(ControlProtocol(Operations(node, node_id, store)))
    await Deferred()


def main(kind: str, directory: str, node_id: str, *peers: str) -> None:
    """Run the node until it is killed."""
    Path(directory).mkdir(exist_ok=True)
    addresses = dict(peer.split("=") for peer in peers)
    react(lambda _: Deferred.fromCoroutine(run(kind, Path(directory), node_id, addresses)))


if __name__ == "__main__":
    main(*sys.argv[1:])
