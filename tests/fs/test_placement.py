"""Which copy serves, where new bytes go."""

from callfs.model import ROOT_INODE, BlobRef, LocalPlacement, S3Placement
from callfs.storage.placement.rules import (
    backend_of,
    backend_type,
    is_local,
    is_reachable,
    owner_instance,
    read_sources,
)

HERE = LocalPlacement("here")
THERE = LocalPlacement("there")
S3 = S3Placement()


def blob(name: str, placement: LocalPlacement | S3Placement, *replicas: BlobRef) -> BlobRef:
    """A blob somewhere."""
    return BlobRef(name, 1, b"", placement, replicas)


class TestRouting:
    def test_sources(self) -> None:
        """A copy on a disk is a source on every node, one in a backend that isn't on is none."""
        assert [copy.id for copy in read_sources(blob("a", HERE), "here", {"localfs"})] == ["a"]
        assert [copy.id for copy in read_sources(blob("a", THERE), "here", {"localfs"})] == ["a"]
        assert [copy.id for copy in read_sources(blob("a", S3), "here", {"s3"})] == ["a"]
        assert read_sources(blob("a", S3), "here", {"localfs"}) == ()
        assert read_sources(blob("a", HERE), "here", {"s3"}) == ()

    def test_order(self) -> None:
        """What is on the node's own disk comes first, then the first copy, then replicas."""
        whole = blob("a", THERE, blob("b", S3), blob("c", HERE), blob("d", LocalPlacement("elsewhere")))
        both = {"localfs", "s3"}
        assert [copy.id for copy in read_sources(whole, "here", both)] == ["c", "a", "b", "d"]
        assert [copy.id for copy in read_sources(whole, "there", both)] == ["a", "b", "c", "d"]
        assert [copy.id for copy in read_sources(whole, "fourth", {"localfs"})] == ["a", "c", "d"]

    def test_holder(self) -> None:
        """The holder of local bytes is their node, of shared ones the node that answers."""
        assert owner_instance(THERE, "here") == "there"
        assert owner_instance(S3, "here") == "here"

    def test_names(self) -> None:
        """Placements and backends correspond."""
        for name, placement in (("localfs", HERE), ("s3", S3)):
            assert backend_of(placement) == name
            assert is_reachable(placement, "here", {name})
            assert is_local(placement, "here", {name})
        assert is_reachable(THERE, "here", {"localfs"})
        assert not is_local(THERE, "here", {"localfs"})
        assert not is_local(S3, "here", {"localfs"})
        assert backend_type(ROOT_INODE) == "metadata"
