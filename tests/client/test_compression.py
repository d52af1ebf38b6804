"""The client asks for compressed listings, and for nothing else in compressed form."""

import gzip

import pytest

from callfs.client import CallFSError, wire
from callfs.client.connections import Response

COMPRESSED = gzip.compress(b"content", mtime=0)


@pytest.fixture
def transport():
    return "http"


@pytest.fixture
def large(files, home):
    """A directory whose listing is large enough for the server to compress it."""
    for number in range(20):
        files.write(f"{home}/{number:0250}", b"")
    return home


@pytest.fixture
def encodings(monkeypatch):
    """The content coding of each response that is read as a whole."""
    found, read = [], Response.read
    monkeypatch.setattr(
        Response, "read", lambda self: found.append(self.headers.get("Content-Encoding")) or read(self)
    )
    return found


def test_listings_arrive_compressed(files, large, encodings):
    assert len(list(files.list(large))) == len(list(files.find(large, name="0*"))) == 20
    assert encodings == ["gzip", "gzip"]


def test_a_listing_cannot_grow_without_a_bound(files, large, monkeypatch):
    monkeypatch.setattr(wire, "MAX_DECOMPRESSED_BYTES", 1000)
    with pytest.raises(CallFSError, match="larger than"):
        list(files.list(large))


def test_content_is_never_decompressed(files, home, sent):
    files.write(f"{home}/f", COMPRESSED, headers={"Content-Encoding": "gzip"})
    assert files.read(f"{home}/f") == COMPRESSED
    assert not any(each.is_listing for each in sent)


@pytest.mark.parametrize("body", [b"", b"plain", COMPRESSED[:-1], COMPRESSED + b"x", COMPRESSED[:-8] + bytes(8)])
def test_a_damaged_body_is_refused(body):
    with pytest.raises(wire.InvalidResponse):
        wire.decompress(body)
