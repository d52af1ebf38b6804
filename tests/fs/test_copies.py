"""Where the copies of a file are, and shall be."""

import msgspec

from callfs.model import BlobRef, ErasurePlacement, LocalPlacement, Placement, S3Placement, Shard
from callfs.storage.placement.rules import lacks_replica, with_copies, without_blob

A, B, C = (LocalPlacement(name) for name in "abc")
S3 = S3Placement()


def blob(*places: Placement) -> BlobRef:
    """Content with copies in these places, named after them."""
    return with_copies([BlobRef(f"at {place}", 1, b"x", place) for place in places])


class TestArrangements:
    def test_without(self) -> None:
        """One copy less; the next is the first then, and without the last one there is no content."""
        assert without_blob(blob(A, S3, B), f"at {A}") == blob(S3, B)
        assert without_blob(blob(A, S3, B), f"at {S3}") == blob(A, B)
        assert without_blob(blob(A), f"at {A}") is None

    def test_without_a_shard(self) -> None:
        """One shard less, as long as the others have the content."""
        shards = tuple(Shard(index, f"{index}", 1, b"s", A) for index in range(3))
        coded = BlobRef("coded", 2, b"x", ErasurePlacement(2, 1, 4096), shards=shards)
        left = without_blob(coded, "1")
        assert left == msgspec.structs.replace(coded, shards=(shards[0], shards[2]))
        assert without_blob(left, "0") is None


def test_lacking_replicas():
    assert lacks_replica(blob(A), "s3")
    assert lacks_replica(blob(S3), "localfs")
    assert lacks_replica(blob(A, S3), "s3", {f"at {S3}"})
    assert not lacks_replica(blob(S3), "s3")
    assert not lacks_replica(blob(A, S3), "s3")
    assert not lacks_replica(blob(S3, C), "localfs")
