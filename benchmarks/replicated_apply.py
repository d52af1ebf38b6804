"""
Measures the cost of applying log entries: ``python -m benchmarks.replicated_apply [--entries N] [DIRECTORY]``.

The benchmark uses one state machine without Raft. Encoded commands are applied in batches of 1, 16 and 256, as they
would be after a commit. Prints the whole process's CPU time per entry, including thread switches, client sessions
and the write-ahead log.
"""

from __future__ import annotations

import argparse
import secrets
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from itertools import count
from pathlib import Path
from typing import Any

from twisted.internet.task import react
from twisted.python.threadpool import ThreadPool

from callfs.cluster.command_envelope import Request
from callfs.cluster.interfaces import Step
from callfs.metadata.commands import Command
from callfs.metadata.raft.codec import encode_command
from callfs.metadata.raft.execute import METADATA
from callfs.metadata.raft.state_machine import MetadataState
from callfs.telemetry.metrics import Metrics
from tests.support.commands import Commands
from tests.support.single_log import MEMBERS

ENTRIES = 20_000
BATCHES = (256, 16, 1)
ENTRY_DIVISORS = {256: 1, 16: 2, 1: 10}
"""Divisor of the entry count for each batch size. Small batches are slower, and fewer entries suffice."""

_TIMESTAMP = 1_700_000_000_000_000
_CLIENT = 2


class Applier:
    """
    A driver that applies commands to a state machine.

    :param state: a new state machine, which :meth:`open` opens.
    """

    def __init__(self, state: MetadataState) -> None:
        self._state = state
        self._indices = count(3)
        self._sequences = count(1)

    async def open(self) -> None:
        """Open the state machine, then apply a membership and register a client."""
        await self._state.open()
        await self._state.apply([Step(1, 1, None, MEMBERS), Step(2, 1, Request(0, 0, 0, _TIMESTAMP, 1, b""))])

    async def cost(self, commands: Sequence[Command[Any]], batch: int) -> float:
        """Apply the commands and return the CPU time per command, in seconds."""
        steps = [self._step(command, batch) for command in commands]
        before = time.process_time()
        for start in range(0, len(steps), batch):
            await self._state.apply(steps[start : start + batch])
        return (time.process_time() - before) / len(steps)

    def _step(self, command: Command[Any], batch: int) -> Step:
        sequence = next(self._sequences)
        data = METADATA + encode_command(command)
        lowest = max(1, sequence - batch)
        return Step(next(self._indices), 1, Request(_CLIENT, sequence, lowest, _TIMESTAMP + sequence, 1, data))


def workloads(factory: Commands, directory: str, entries: int) -> Iterator[tuple[str, list[Command[Any]]]]:
    """Yield the named workloads in order. Later workloads use the files that earlier ones create."""
    numbers = range(entries)
    kinds: dict[str, Callable[[int], Command[Any]]] = {
        "create a directory in /": lambda n: factory.make_directory(f"/{directory}-{n}"),
        "create a file": lambda n: factory.create(f"/{directory}/files/{n}"),
        "replace its content": lambda n: factory.put(f"/{directory}/files/{n}"),
        "rename it": lambda n: factory.move(f"/{directory}/files/{n}", f"/{directory}/files/{n}-new"),
        "move it to another directory": lambda n: factory.move(
            f"/{directory}/files/{n}-new", f"/{directory}/others/{n}", create_parents=True
        ),
        "reject a duplicate creation": lambda n: factory.create(f"/{directory}/others/{n}"),
        "remove it": lambda n: factory.remove(f"/{directory}/others/{n}"),
    }
    for name, command in kinds.items():
        yield name, [command(n) for n in numbers]


async def measure(state: MetadataState, entries: int) -> None:
    """Run all workloads and print the results."""
    applier = Applier(state)
    await applier.open()
    factory = Commands()
    rows: dict[str, list[float]] = {}
    for batch in BATCHES:
        for name, commands in workloads(factory, f"by-{batch}", entries // ENTRY_DIVISORS[batch]):
            rows.setdefault(name, []).append(await applier.cost(commands, batch) * 1e6)
    print(f"{'CPU µs per entry, by batch size':<36}" + "".join(f"{batch:>8}" for batch in BATCHES))
    for name, costs in rows.items():
        print(f"{name:<36}" + "".join(f"{cost:8.1f}" for cost in costs))


async def main(reactor: Any, arguments: Sequence[str]) -> None:
    """Parse the arguments and run the benchmark."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.replicated_apply")
    parser.add_argument(
        "directory", nargs="?", help="a directory on the disk to measure (default: the temporary directory)"
    )
    parser.add_argument(
        "--entries",
        type=int,
        default=ENTRIES,
        help="number of entries applied in batches of 256 (default: %(default)s)",
    )
    options = parser.parse_args(arguments)
    pool = ThreadPool(0, 4)
    pool.start()
    try:
        with tempfile.TemporaryDirectory(prefix="callfs-benchmark-", dir=options.directory) as name:
            state = MetadataState(
                Path(name),
                reactor=reactor,
                pool=pool,
                query_pool=pool,
                token_bytes=secrets.token_bytes,
                op_timeout_seconds=60,
                observer=Metrics(),
            )
            await measure(state, options.entries)
            await state.close()
    finally:
        pool.stop()


if __name__ == "__main__":
    react(main, (sys.argv[1:],))
