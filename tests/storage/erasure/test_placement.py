"""Which node gets which shard."""

from types import SimpleNamespace

import pytest

from callfs.model import BlobRef, ErasurePlacement, LocalPlacement, S3Placement, Shard
from callfs.storage.placement.shards import spread
from callfs.web.semantics.representation import erasure_tolerance

A, B, C = (LocalPlacement(node) for node in "abc")


def shards(*places: LocalPlacement | S3Placement) -> list[Shard]:
    """Shards in these places."""
    return [Shard(index, f"id-{index}", 1, b"", place) for index, place in enumerate(places)]


def test_shards_are_spread_evenly():
    assert spread(6, [A, B, C]) == [A, B, C, A, B, C]
    assert spread(4, [A, B, C]) == [A, B, C, A]
    assert spread(3, [A]) == [A, A, A]


def test_a_new_shard_goes_where_the_fewest_are():
    assert spread(1, [A, B, C], [A, A, B, C, C]) == [B]
    assert spread(2, [A, B], [C, C, B]) == [A, A]


def test_zones_are_filled_before_nodes():
    assert spread(4, ["a1", "a2", "a3", "b1"], zone_of=lambda node: node[0]) == ["a1", "b1", "a2", "b1"]


@pytest.mark.parametrize(
    ("places", "data_shards", "lost"),
    [
        ((A, A, A), 2, 0),
        ((A, B, C), 2, 1),
        ((A, B, C), 1, 2),
        ((A, B, C, A, B, C), 4, 1),
        ((A, B, C, A), 2, 1),
        ((A, A, B, C), 3, 0),
        ((A, B), 3, 0),
        ((S3Placement(), S3Placement(), A), 2, 1),
        ((S3Placement(), S3Placement()), 2, None),
    ],
)
def test_so_many_nodes_can_be_lost(
    places: tuple[LocalPlacement | S3Placement, ...], data_shards: int, lost: int | None
) -> None:
    """In the worst case: those with the most shards go first."""
    blob = BlobRef("id", 1, b"", ErasurePlacement.fitting(data_shards, 2), shards=tuple(shards(*places)))
    assert erasure_tolerance(SimpleNamespace(blob=blob, headers=None)) == lost
