"""Measures 1 KiB GETs on three Raft nodes, through a node that has no copy of the files. They are not inline."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from benchmarks.clients import CONNECTIONS, send_request
from benchmarks.figures import Figure, Scale, compare, interleave_pair
from benchmarks.raft_cluster import raft_cluster
from benchmarks.servers import USER, server_of
from benchmarks.subjects import Subject
from benchmarks.wrk import get_rate
from tests.support.daemon import Daemon

_SETTINGS = {"server": {"workers": "auto"}, "backend": {"inline_max_size": 0}}
_DIRECTORY = "/v1/files/read"
_SIZE = 1024


@dataclass(frozen=True, kw_only=True)
class _Node(Subject):
    """A cluster node, which has its own loopback address."""

    origin: str

    @property
    def url(self) -> str:
        return self.origin + self.prefix


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Compare the two followers, for files of which only the first has a copy."""
    with raft_cluster(directory / "cluster", _SETTINGS, {}, is_replicated=True) as (cluster, _):
        holder, other = cluster.followers()
        # Each file has one copy on the node that receives it, and one on either of the others.
        written = [str(number) for number in range(scale.small_files)]
        with ThreadPoolExecutor(CONNECTIONS) as threads:
            list(threads.map(partial(_store, holder), written))
        names = sorted(set(written) - {blob.read_text().strip() for blob in other.blobs()})
        loads = (partial(get_rate, _subject(node), names, scale.seconds) for node in (other, holder))
        rates = interleave_pair(scale.rounds, *loads)
    title = f"1 KiB GET among {len(names):,} files, through a node without the content"
    yield compare(title, rates, "requests/s", "a node with it")


def _store(node: Daemon, name: str) -> None:
    """Create a file whose content is its padded name."""
    send_request(server_of(node), "PUT", f"{_DIRECTORY}/{name}", name.ljust(_SIZE).encode())


def _subject(node: Daemon) -> Subject:
    headers = {"Authorization": f"Bearer {node.keys[USER]}"}
    return _Node(node.port, _DIRECTORY, headers=headers, origin=node.origin)
