"""What a blob says of its copies and shards."""

import msgspec

from callfs.model import INLINE, BlobRef, ErasurePlacement, LocalPlacement, S3Placement, Shard

HERE = LocalPlacement("node-1")
DIGEST = b"d" * 32
REPLICA = BlobRef("replica", 3, DIGEST, S3Placement())
WITH_REPLICA = BlobRef("first", 3, DIGEST, HERE, (REPLICA,))
SHARDS = (Shard(0, "shard-0", 2, b"0" * 32, HERE), Shard(2, "shard-2", 2, b"2" * 32, S3Placement()))
CODED = BlobRef("coded", 3, DIGEST, ErasurePlacement(2, 1, 4096), shards=SHARDS)


def test_whole_copies_are_the_first_one_and_its_replicas() -> None:
    """What can be read by itself is a copy; content in shards has none."""
    assert [copy.id for copy in WITH_REPLICA.copies()] == ["first", "replica"]
    assert CODED.copies() == ()


def test_what_backends_have_is_each_copy_and_each_shard_by_itself() -> None:
    """Neither the coding of the content nor bytes in the metadata store are blobs of a backend."""
    assert WITH_REPLICA.stored_blobs() == (BlobRef("first", 3, DIGEST, HERE), REPLICA)
    assert CODED.stored_blobs() == (
        BlobRef("shard-0", 2, b"0" * 32, HERE),
        BlobRef("shard-2", 2, b"2" * 32, S3Placement()),
    )
    assert BlobRef("small", 3, DIGEST, INLINE).stored_blobs() == ()


def test_a_blob_without_shards_says_nothing_of_them() -> None:
    """Nodes of older versions, which don't know the field, get commands without it."""
    encoded = msgspec.msgpack.encode(WITH_REPLICA)

    assert b"shards" not in encoded
    assert msgspec.msgpack.decode(encoded, type=BlobRef) == WITH_REPLICA


def test_a_coded_blob_stays_what_it_is_through_encoding() -> None:
    """Kind, k, m and chunk size, and each shard with its place."""
    assert msgspec.json.decode(msgspec.json.encode(CODED), type=BlobRef) == CODED
