"""
A PySyncObj node for ``benchmarks.raft``: ``python -m benchmarks.raft_pysyncobj MILLISECONDS OWN OTHER OTHER``.

The node keeps everything in memory and never calls fsync. It is single-threaded, because a second thread would only
contend for the GIL. ``MILLISECONDS`` is the interval between batches (``appendEntriesPeriod``, 100 by default).
With 0, each entry is sent immediately and unbatched.
"""

from __future__ import annotations

import json
import math
import os
import select
import sys
import time
from typing import Any

from pysyncobj import SyncObj, SyncObjConf, replicated

from benchmarks.raft_loads import ENTRY_BYTES, ConcurrentLoad, DoneCallback, SequentialLoad

_IDLE_SECONDS = 0.01
_ACTIVE_SECONDS = 0.2
_UNBATCHED_PERIOD_SECONDS = 0.05


class Counter(SyncObj):  # type: ignore[misc]
    """A replicated object that counts entries."""

    def __init__(self, own: str, others: list[str], period_seconds: float) -> None:
        super().__init__(
            own,
            others,
            SyncObjConf(
                autoTick=False,
                appendEntriesUseBatch=period_seconds > 0,
                appendEntriesPeriod=period_seconds or _UNBATCHED_PERIOD_SECONDS,
                # Long timeouts prevent spurious elections on a busy machine.
                raftMinTimeout=1.0,
                raftMaxTimeout=2.0,
                connectionRetryTime=0.2,
            ),
        )
        self.count = 0

    @replicated  # type: ignore[untyped-decorator]
    def put(self, data: bytes) -> int:
        """Apply one entry."""
        self.count += 1
        return self.count


class Node:
    """A node that executes the commands read from standard input."""

    def __init__(self, node: Counter, wait_seconds: float) -> None:
        self._node = node
        self._wait_seconds = wait_seconds
        self._entry = os.urandom(ENTRY_BYTES)
        self._applied = 0
        self._active_until = 0.0

    def run(self) -> None:
        """Run until standard input is closed."""
        while True:
            self._node.doTick(self._wait_seconds if self._is_active() else _IDLE_SECONDS)
            if select.select([sys.stdin], [], [], 0)[0]:
                line = sys.stdin.readline()
                if not line:
                    return
                self._execute(json.loads(line))

    def _execute(self, command: dict[str, Any]) -> None:
        if command["do"] == "load":
            self._active_until = math.inf
            ConcurrentLoad(self._put, command["in_flight"], command["seconds"], self._finish)
        elif command["do"] == "alone":
            self._active_until = math.inf
            SequentialLoad(self._put, command["count"], self._finish)
        elif command["do"] == "leads":
            leader = self._node._getLeader()
            _respond(self._node.isReady() and leader == self._node.selfNode if leader is not None else None)
        else:
            _respond(time.process_time())

    def _finish(self, response: Any) -> None:
        self._active_until = 0.0
        _respond(response)

    def _is_active(self) -> bool:
        """Return whether the node has work. An idle node ticks slowly to save CPU while others are measured."""
        now = time.monotonic()
        if self._node.count != self._applied:
            self._applied = self._node.count
            self._active_until = max(self._active_until, now + _ACTIVE_SECONDS)
        return now < self._active_until

    def _put(self, on_done: DoneCallback) -> None:
        def done(result: object, error: int) -> None:
            if error:
                raise SystemExit(f"PySyncObj rejected an entry: {error}")
            on_done()

        self._node.put(self._entry, callback=done)


def _respond(response: Any) -> None:
    print(json.dumps(response), flush=True)


def main(milliseconds: str, own: str, *others: str) -> None:
    """Run the node until it is killed."""
    period_seconds = float(milliseconds) / 1000
    Node(Counter(own, list(others), period_seconds), min(period_seconds, _IDLE_SECONDS) or _IDLE_SECONDS).run()


if __name__ == "__main__":
    main(*sys.argv[1:])
