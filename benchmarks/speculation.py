"""Sequential small writes to a three-node Raft cluster, with and without speculative execution."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from benchmarks.figures import Figure, Scale, compare, interleave_pair
from benchmarks.raft_cluster import INLINE, LoadedCluster, raft_cluster

_MIN_GAIN = 1.15
"""The speedup that justifies the complexity of speculative execution."""

_WITHOUT_SPECULATION = """
import sys
from callfs.cli import main
from callfs.cluster.applier import SpeculativeExecutor
assert SpeculativeExecutor.expect
SpeculativeExecutor.expect = lambda self, entries: False
main(["server", *sys.argv[1:]])
"""


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Measure 1 KiB PUTs over one connection, as a sync client sends them."""
    seconds = max(1, round(2 * scale.load_seconds))

    def put(loaded: LoadedCluster, role: str) -> float:
        cluster, loads = loaded
        node = cluster.leader() if role == "leader" else cluster.followers()[0]
        return loads[node.host].put(seconds, connections=1).rate

    launcher = (sys.executable, "-c", _WITHOUT_SPECULATION)
    for storage, settings in (("disk", {}), ("inline", INLINE)):
        with (
            raft_cluster(directory / f"{storage}-on", settings, {}) as enabled,
            raft_cluster(directory / f"{storage}-off", settings, {}, launcher) as disabled,
        ):
            for role in ("leader", "follower"):
                rates = interleave_pair(scale.rounds, partial(put, enabled, role), partial(put, disabled, role))
                name = f"sequential PUT of 1 KiB, {storage}, Raft {role}"
                yield compare(name, _MIN_GAIN, rates, "requests/s", "no speculation")
