"""Random identifiers."""

import secrets

from hypothesis import given
from hypothesis import strategies as st

from callfs.ids import blob_created_at, is_blob_id, new_blob_id, new_inode_id, new_inode_ids, new_small_blob_id

INSTANTS = st.integers(0, (1 << 48) * 1000 - 1)
BLOB_INSTANTS = st.integers(0, (1 << 45) * 1000 - 1)
"""A blob ID has 45 bits for its time, which last until the year 3084."""


@given(BLOB_INSTANTS, BLOB_INSTANTS)
def test_blob_ids_carry_their_time(at: int, later: int) -> None:
    """A blob id tells to the millisecond when it was made, and ids sort by that."""
    first, second = (new_blob_id(instant, secrets.token_bytes) for instant in (at, later))
    assert is_blob_id(first)
    assert blob_created_at(first) == at // 1000 * 1000
    assert (first < second) == (at // 1000 < later // 1000) or at // 1000 == later // 1000


@given(INSTANTS, INSTANTS)
def test_inode_ids_sort_by_their_time(at: int, later: int) -> None:
    """They have 32 hex digits, and are never the same twice."""
    first, second = (new_inode_id(instant, secrets.token_bytes) for instant in (at, later))
    assert len(bytes.fromhex(first)) == 16
    assert first != second
    assert (first < second) == (at // 1000 < later // 1000) or at // 1000 == later // 1000


@given(INSTANTS)
def test_inode_ids_made_together(at: int) -> None:
    """They differ, and each is as if it had been made alone."""
    ids = new_inode_ids(at, secrets.token_bytes, 5)
    assert len(set(ids)) == 5
    assert {len(bytes.fromhex(each)) for each in ids} == {16}
    assert ids[0][:12] == new_inode_id(at, secrets.token_bytes)[:12]


def test_small_blobs_share_folders() -> None:
    """Ids for small blobs that are made at the same time end alike; in the course of time all ends come up."""
    at = 1_700_000_000_000_000
    first, second = (new_small_blob_id(at, secrets.token_bytes) for _ in range(2))
    assert is_blob_id(first)
    assert first != second
    assert first[-2:] == second[-2:]
    ends = {new_small_blob_id(at + number * 100_000, secrets.token_bytes)[-2:] for number in range(2_000)}
    assert len(ends) == 1024
