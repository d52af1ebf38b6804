"""Files in shards on a cluster: what was acknowledged, and what the disks have to hold for it."""

import hashlib
from collections import Counter
from pathlib import Path

from tests.support.cluster import Cluster, instance_of
from tests.support.daemon import Daemon
from tests.support.http import Body
from tests.support.waiting import eventually

SHARDS = 6


class CodedFiles:
    """
    Files in 4 + 2 shards, all of them alice's.

    :param cluster: running, with nothing in it.
    :ivar acknowledged: the SHA-256 of each file that has to be there, by its path.
    """

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.acknowledged: dict[str, bytes] = {}

    def put(self, node: Daemon, path: str, content: bytes, body: Body = None) -> None:
        """
        Write a file through a node, which must succeed.

        :param body: how the content is sent, if not at once.
        """
        answer = node.client().put(path, content if body is None else body, "erasure=true")
        assert answer.status in (200, 201), f"{path}: {answer!r} {answer.body[:300]!r}"
        self.acknowledged[path] = hashlib.sha256(content).digest()

    def delete(self, node: Daemon, path: str) -> None:
        """Delete a file through a node."""
        assert node.client().delete(path).status == 204
        del self.acknowledged[path]

    def checksums(self, path: str) -> dict[str, set[str]]:
        """The checksums of a file's shards, by the node that has them."""
        found: dict[str, set[str]] = {}
        for shard in self._running().client().get(path, "manifest=true").json()["shards"]:
            found.setdefault(shard["instance_id"], set()).add(shard["checksum"])
        return found

    def shard(self, path: str, node: Daemon) -> Path:
        """Where a node has its one shard of a file."""
        (checksum,) = self.checksums(path)[instance_of(node)]
        return next(blob for blob in node.blobs() if _digest(blob) == checksum)

    def check(self, tolerance: int, unnamed: int = 0) -> None:
        """
        Wait until all files have all shards, spread as they should be, and the disks nothing else; then read them.

        :param tolerance: how many nodes each file has to survive.
        :param unnamed: so many shards may be there without a name, for the sweep.
        """
        what = "a full census"
        try:
            eventually(lambda: self._is_complete(tolerance, unnamed), within_seconds=90, what=what)
        except AssertionError as error:
            named, there = self._named(), self._there()
            raise AssertionError(f"{error}\nnot there: {named - there}\nwithout a name: {there - named}") from None
        for number, (path, digest) in enumerate(sorted(self.acknowledged.items())):
            node = self.cluster.nodes[number % len(self.cluster.nodes)]
            assert hashlib.sha256(node.client().content(path)).digest() == digest, path

    def _is_complete(self, tolerance: int, unnamed: int) -> bool:
        wanted = SHARDS * len(self.acknowledged)
        if not wanted <= sum(len(node.blobs()) for node in self.cluster.nodes) <= wanted + unnamed:
            return False
        client = self._running().client()
        for path in self.acknowledged:
            manifest = client.get(path, "manifest=true").json()
            if manifest["tolerance"] < tolerance or len(manifest["shards"]) < SHARDS:
                return False
        return not self._named() - self._there()

    def _named(self) -> Counter[tuple[str, str]]:
        """Node and checksum of each shard that belongs to a file."""
        client = self._running().client()
        manifests = [client.get(path, "manifest=true").json() for path in self.acknowledged]
        return Counter((shard["instance_id"], shard["checksum"]) for each in manifests for shard in each["shards"])

    def _there(self) -> Counter[tuple[str, str]]:
        """The same of each blob on the disks."""
        return Counter((instance_of(node), _digest(blob)) for node in self.cluster.nodes for blob in node.blobs())

    def _running(self) -> Daemon:
        return next(node for node in self.cluster.nodes if node.running)


def _digest(blob: Path) -> str:
    """The SHA-256 of a blob; empty when it is being deleted."""
    try:
        return hashlib.sha256(blob.read_bytes()).hexdigest()
    except FileNotFoundError:
        return ""
