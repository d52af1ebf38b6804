"""The headers of tus."""

from base64 import b64encode
from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from callfs.errors import BadRequest
from callfs.web.semantics import tus
from tests.support.examples import examples
from tests.support.tus import said


def test_metadata() -> None:
    """Empty values, and keys without any, count as absent."""
    given = said({"path": "/ä b", "empty": ""}) + ",alone, type  " + b64encode(b"a/b").decode()
    assert tus.parse_metadata(given) == {"path": "/ä b", "type": "a/b"}
    assert tus.parse_metadata(None) == {}


def test_binary_metadata() -> None:
    """A key that the server does not read may have any value."""
    assert tus.parse_metadata("thumbnail /w==,name YQ==") == {"name": "a"}


@pytest.mark.parametrize("text", ["path x", "path ====", "path /w==", "pa\tth YQ=="])
def test_bad_metadata(text: str) -> None:
    """What isn't UTF-8 in base64 is refused, not passed over."""
    with pytest.raises(BadRequest):
        tus.parse_metadata(text)


@pytest.mark.parametrize(
    ("text", "instant"),
    [("1750000000000", 1_750_000_000_000_000), ("1.5", 1500), ("2026-01-31T08:15:00Z", 1_769_847_300_000_000)],
)
def test_times(text: str, instant: int) -> None:
    """As JavaScript counts, or as RFC 3339 has it."""
    assert tus.parse_mtime(text) == instant


def test_time_without_a_date() -> None:
    """A time after the year 9999 is refused: no answer could show it, not even the listing of the folder."""
    with pytest.raises(BadRequest):
        tus.parse_mtime("999999999999999")


@examples(300)
@given(st.text(st.sampled_from("0123456789-:TZ.+ ,=/ aé\x00sh1256"), max_size=40))
def test_anything(text: str) -> None:
    """Any header is read or refused."""
    for read in (
        tus.parse_metadata,
        tus.parse_checksum,
        tus.parse_mtime,
        lambda given: tus.parse_byte_count("X", given),
    ):
        with suppress(BadRequest):
            read(text)
    with suppress(BadRequest):
        tus.destination_path({"path": text})
    with suppress(BadRequest):
        tus.destination_path({"relativePath": text, "directory": text})
