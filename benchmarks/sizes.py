"""
Compares a large store with a small one: ``python -m benchmarks.sizes [sqlite|postgres|redis] [FILES]``.

Two daemons run side by side, one with FILES files (500,000 by default) and one with 5,000. Each directory holds
1,000 files. Requests alternate between the daemons. The stores are created under ``TMPDIR``, which should be on a
disk.
"""

from __future__ import annotations

import contextlib
import random
import sys
import tempfile
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from statistics import median
from types import MappingProxyType

from benchmarks.names import bring_in, folder, places, write_names
from tests.support.daemon import Daemon
from tests.support.http import Answer, Client

FEW = 5_000
IN_FOLDER = 1_000
ROUNDS = 200
AT_MOST = 1.3

Ask = Callable[[Client, int, int], Answer]
"""A function that sends one request, given a client, a directory number and the round number."""

QUESTIONS: Mapping[str, Ask] = MappingProxyType(
    {
        f"page of {IN_FOLDER:,}": lambda client, at, _: client.directory(folder(at), limit=IN_FOLDER),
        "lookup": lambda client, at, number: client.head(f"{folder(at)}/{number:04}.txt"),
        "creation": lambda client, at, number: client.post(f"{folder(at)}/new-{number}", b"x" * 1024),
    }
)


def main(kind: str = "sqlite", files: str = "500000") -> None:
    """Fill the stores and print all ratios."""
    with contextlib.ExitStack() as stack:
        place = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="callfs-benchmark-")))
        stores = stack.enter_context(places(kind, place))
        clients = []
        for count in (int(files), FEW):
            at = place / str(count)
            at.mkdir()
            node = Daemon(at, {"backend": {"inline_max_size": "16KiB"}, "metadata_store": stores.new()}, fresh=True)
            stack.callback(node.close)
            names = place / "names.jsonl"
            write_names(names, count, IN_FOLDER)
            bring_in(node, names)
            names.unlink()
            clients.append((node.start().client(), count // IN_FOLDER))
        for name, ask in QUESTIONS.items():
            large, small = compared(ask, clients)
            print(
                f"{name}: {large * 1e3:.2f} vs. {small * 1e3:.2f} ms   ratio {large / small:.2f} (at most "
                f"{AT_MOST})"
            )


def compared(ask: Ask, clients: list[tuple[Client, int]]) -> list[float]:
    """
    Return the median duration of an operation for each client.

    :param clients: each client with the number of directories in its store.
    """
    seconds: list[list[float]] = [[] for _ in clients]
    for number in range(ROUNDS):
        for (client, folders), found in zip(clients, seconds, strict=True):
            at = random.randrange(folders)
            began = time.perf_counter()
            answer = ask(client, at, number)
            found.append(time.perf_counter() - began)
            assert answer.status in (200, 201), answer
    return [median(each) for each in seconds]


if __name__ == "__main__":
    main(*sys.argv[1:])
