"""
Workloads for the nodes in ``benchmarks.raft``, and the processes that run them.

Each command and each response is one line of JSON on the node's standard input or output.
"""

from __future__ import annotations

import json
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from tests.support.forking import REPOSITORY, die_with_parent

ENTRY_BYTES = 200
ELECTION_WAIT_SECONDS = 60.0

DoneCallback = Callable[[], None]


class ConcurrentLoad:
    """
    A workload that keeps a fixed number of requests in flight for a given time, then waits for all of them.

    :param start: starts one request and calls its argument when the request completes.
    :param on_done: called with the rate in requests per second.
    """

    def __init__(
        self,
        start: Callable[[DoneCallback], None],
        in_flight: int,
        seconds: float,
        on_done: Callable[[float], None],
    ) -> None:
        self._start = start
        self._in_flight = in_flight
        self._on_done = on_done
        self._count = 0
        self._started = time.perf_counter()
        self._deadline = self._started + seconds
        for _ in range(in_flight):
            start(self._on_response)

    def _on_response(self) -> None:
        self._count += 1
        now = time.perf_counter()
        if now < self._deadline:
            self._start(self._on_response)
            return
        self._in_flight -= 1
        if not self._in_flight:
            self._on_done(self._count / (now - self._started))


class SequentialLoad:
    """
    A workload that sends one request at a time.

    :param on_done: called with the duration of each request, in seconds.
    """

    def __init__(
        self, start: Callable[[DoneCallback], None], count: int, on_done: Callable[[Sequence[float]], None]
    ) -> None:
        self._start = start
        self._count = count
        self._on_done = on_done
        self._durations: list[float] = []
        self._next()

    def _next(self) -> None:
        self._started = time.perf_counter()
        self._start(self._on_response)

    def _on_response(self) -> None:
        self._durations.append(time.perf_counter() - self._started)
        if len(self._durations) < self._count:
            self._next()
        else:
            self._on_done(self._durations)


class NodeProcess:
    """
    A node that runs in its own process.

    :param module: the module to run with ``arguments``. It responds on its standard output.
    :param log: the file that receives its standard error.
    """

    def __init__(self, module: str, arguments: Sequence[str], log: Path) -> None:
        with log.open("ab") as errors:
            self._process = subprocess.Popen(
                [sys.executable, "-m", module, *arguments],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=errors,
                cwd=REPOSITORY,
                preexec_fn=die_with_parent,
                text=True,
            )
        self._log = log

    def request(self, command: str, **details: Any) -> Any:
        """Send a command to the node and wait for the response."""
        process = self._process
        assert process.stdin is not None
        assert process.stdout is not None
        try:
            process.stdin.write(json.dumps({"do": command, **details}) + "\n")
            process.stdin.flush()
        except BrokenPipeError:
            line = ""
        else:
            line = process.stdout.readline()
        if not line:
            raise SystemExit(f"a node exited: {self._log.read_text()[-2000:]}")
        return json.loads(line)

    def stop(self) -> None:
        """Kill the process."""
        self._process.kill()
        self._process.wait()
        for stream in (self._process.stdin, self._process.stdout):
            assert stream is not None
            stream.close()


class ProcessCluster:
    """A cluster of three node processes."""

    def __init__(self, nodes: Sequence[NodeProcess]) -> None:
        self._nodes = nodes

    def __enter__(self) -> ProcessCluster:
        return self

    def __exit__(self, *_: object) -> None:
        for node in self._nodes:
            node.stop()

    def leader(self) -> NodeProcess:
        """Wait until a node is the leader and is ready, and return it."""
        return self._wait_for_node(is_leader=True)

    def follower(self) -> NodeProcess:
        """Wait for a leader, then return one of the other nodes."""
        self.leader()
        return self._wait_for_node(is_leader=False)

    def cpu_seconds(self) -> float:
        """Return the total CPU time used by the three nodes."""
        return sum(float(node.request("cpu")) for node in self._nodes)

    def _wait_for_node(self, is_leader: bool) -> NodeProcess:
        deadline = time.monotonic() + ELECTION_WAIT_SECONDS
        while time.monotonic() < deadline:
            for node in self._nodes:
                if node.request("leads") is is_leader:
                    return node
            time.sleep(0.05)
        raise SystemExit("timed out waiting for the three nodes to elect a leader")
