"""
Measures small-file reads on each node of a Raft cluster: ``python -m benchmarks.raft_reads [ROUNDS]``.

The files are stored inline, so every node has them in its copy of the metadata. 32 connections read 1 KiB files
from each node in turn. Prints the ratio of the slowest node's rate to the fastest node's.
"""

from __future__ import annotations

import itertools
import sys
import tempfile
from pathlib import Path
from statistics import median

from benchmarks.clients import request_rate
from benchmarks.servers import server_of
from tests.support.raftcluster import running_raft_cluster

FILES = 1_000
SECONDS = 1.0
MIN_RATIO = 0.9


def main(rounds: str = "15") -> None:
    """Fill a three-node cluster, measure each node and print the ratio."""
    settings = {"backend": {"inline_max_size": "4KiB"}}
    with (
        tempfile.TemporaryDirectory(prefix="callfs-benchmark-") as directory,
        running_raft_cluster(Path(directory), settings=settings) as cluster,
    ):
        client = cluster.nodes[0].client()
        for number in range(FILES):
            client.stored(f"/files/{number:04}", b"x" * 1024)
        client.close()
        rates: list[list[float]] = [[] for _ in cluster.nodes]
        for _ in range(int(rounds)):
            for node, samples in zip(cluster.nodes, rates, strict=True):
                server = server_of(node)
                heads = (server.head("GET", f"/v1/files/files/{number:04}") for number in range(FILES))
                samples.append(request_rate(server, itertools.cycle(heads), SECONDS))
    slowest, *_, fastest = sorted(map(median, rates))
    print(
        f"GET of 1 KiB, slowest node vs. fastest: {slowest:,.0f} vs. {fastest:,.0f} requests/s   ratio "
        f"{slowest / fastest:.2f} (at least {MIN_RATIO})"
    )


if __name__ == "__main__":
    main(*sys.argv[1:])
