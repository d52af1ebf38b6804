"""
Compares a large store with a small one: ``python -m benchmarks.sizes [sqlite|postgres|redis] [FILES]``.

Two daemons run side by side, one with FILES files (500,000 by default) and one with 5,000. Each directory holds
1,000 files. Requests alternate between the daemons. The stores are created under ``TMPDIR``, which should be on a
disk.
"""

import contextlib
import random
import sys
import tempfile
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from statistics import median

from benchmarks.datasets import directory_path, import_export_file, store_factory, write_export
from tests.support.daemon import Daemon
from tests.support.http import Answer, Client

SMALL_STORE_FILES = 5_000
FILES_PER_DIRECTORY = 1_000
ROUNDS = 200

Operation = Callable[[Client, int, int], Answer]
"""A function that sends one request, given a client, a directory number and the round number."""

OPERATIONS: Mapping[str, Operation] = frozendict(
    {
        f"page of {FILES_PER_DIRECTORY:,}": lambda client, at, _: client.directory(
            directory_path(at), limit=FILES_PER_DIRECTORY
        ),
        "lookup": lambda client, at, number: client.head(f"{directory_path(at)}/{number:04}.txt"),
        "creation": lambda client, at, number: client.post(f"{directory_path(at)}/new-{number}", b"x" * 1024),
    }
)


def main(kind: str = "sqlite", files: str = "500000") -> None:
    """Fill the stores and print all ratios."""
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="callfs-benchmark-")))
        stores = stack.enter_context(store_factory(kind, directory))
        clients = []
        for count in (int(files), SMALL_STORE_FILES):
            node_directory = directory / str(count)
            node_directory.mkdir()
            node = Daemon(
                node_directory,
                {"backend": {"inline_max_size": "16KiB"}, "metadata_store": stores.new()},
                fresh=True,
            )
            stack.callback(node.close)
            export_file = directory / "names.jsonl"
            write_export(export_file, count, FILES_PER_DIRECTORY)
            import_export_file(node, export_file)
            export_file.unlink()
            clients.append((node.start().client(), count // FILES_PER_DIRECTORY))
        for name, operation in OPERATIONS.items():
            large, small = median_times(operation, clients)
            print(f"{name}: {large * 1e3:.2f} vs. {small * 1e3:.2f} ms   ratio {large / small:.2f}")


def median_times(operation: Operation, clients: list[tuple[Client, int]]) -> list[float]:
    """
    Return the median duration of an operation for each client.

    :param clients: each client with the number of directories in its store.
    """
    seconds: list[list[float]] = [[] for _ in clients]
    for number in range(ROUNDS):
        for (client, directories), samples in zip(clients, seconds, strict=True):
            directory_number = random.randrange(directories)
            started = time.perf_counter()
            response = operation(client, directory_number, number)
            samples.append(time.perf_counter() - started)
            assert response.status in (200, 201), response
    return [median(each) for each in seconds]


if __name__ == "__main__":
    main(*sys.argv[1:])
