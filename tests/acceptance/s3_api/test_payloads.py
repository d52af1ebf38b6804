"""Bodies in the ``aws-chunked`` encoding are stored only if they are complete and authentic."""

import base64
import random
import re
import zlib

import pytest

from tests.support.aws_chunked import FORMS, SIGNED, SIGNED_TRAILER, UNSIGNED_TRAILER, encode
from tests.support.s3_api import RawS3, error_of

CRC32 = "x-amz-checksum-crc32"
SIZES = pytest.mark.parametrize("size", [10_000, 300_000], ids=["collected", "streamed"])
MISMATCH, INCOMPLETE = (403, "SignatureDoesNotMatch"), (400, "IncompleteBody")
BAD_TRAILER = (400, "MalformedTrailerError")


def chunked(raw, target, form, content, chunk_size=8192, changes=None):
    """Return the body and the headers of a PUT."""
    headers = {"x-amz-content-sha256": form, "x-amz-decoded-content-length": str(len(content))}
    if form != SIGNED:
        headers |= {"x-amz-trailer": CRC32, "Content-Encoding": "aws-chunked"}
    headers = raw.sign("PUT", target, headers=headers | (changes or {}))
    chunks = [content[start : start + chunk_size] for start in range(0, len(content), chunk_size)]
    trailer = {CRC32: base64.b64encode(zlib.crc32(content).to_bytes(4)).decode()}
    return encode(form, chunks, trailer, raw.daemon.keys["alice"], headers), headers


@pytest.mark.parametrize("form", FORMS)
def test_streaming_forms(raw, bucket, form):
    for size in (0, 10_000, 300_000):
        for has_length in (True, False):
            target, content = f"/{bucket}/{size}-{has_length}", random.Random(size).randbytes(size)
            body, headers = chunked(raw, target, form, content)
            assert (
                raw.send("PUT", target, body if has_length else iter([body[:77], body[77:]]), headers).status == 200
            )
            answer = raw("GET", target, headers={"x-amz-checksum-mode": "ENABLED"})
            assert (answer.body, answer.get("Content-Encoding")) == (content, None)
            assert (answer.get(CRC32) is None) == (form == SIGNED)


@SIZES
@pytest.mark.parametrize(
    ("form", "pattern", "replacement", "expected"),
    [
        pytest.param(SIGNED, rb"x\r\n0;", b"y\r\n0;", MISMATCH, id="data"),
        pytest.param(SIGNED, rb"\n0;chunk-signature=", rb"\g<0>0", MISMATCH, id="final-signature"),
        pytest.param(SIGNED, rb"\n0;chunk-signature=.*", b"\n0\r", INCOMPLETE, id="no-final-signature"),
        pytest.param(SIGNED, rb"(?s)\n0;.*", b"\n", INCOMPLETE, id="no-final-chunk"),
        pytest.param(SIGNED, rb"\r\n\Z", b"x-amz-meta-a:1\r\n\r\n", BAD_TRAILER, id="undeclared-trailer"),
        pytest.param(SIGNED_TRAILER, rb"crc32:", rb"crc32:A", MISMATCH, id="trailer"),
        pytest.param(SIGNED_TRAILER, rb"x-amz-trailer-signature:.*", b"", BAD_TRAILER, id="no-trailer-signature"),
        pytest.param(UNSIGNED_TRAILER, rb"x\r\n0\r", b"y\r\n0\r", (400, "BadDigest"), id="checksum"),
        pytest.param(UNSIGNED_TRAILER, rb"x-amz-checksum.*", b"", BAD_TRAILER, id="no-trailer"),
        pytest.param(UNSIGNED_TRAILER, rb"x\r\n0\r", b"xx\r\n0\r", INCOMPLETE, id="long-chunk"),
        pytest.param(UNSIGNED_TRAILER, rb"\Z", b"\r\n" * 3000, BAD_TRAILER, id="long-trailer"),
    ],
)
def test_a_damaged_body_stores_nothing(raw, bucket, size, form, pattern, replacement, expected):
    body, headers = chunked(raw, f"/{bucket}/a", form, b"x" * size)
    assert error_of(raw.send("PUT", f"/{bucket}/a", re.sub(pattern, replacement, body), headers)) == expected
    assert raw("HEAD", f"/{bucket}/a").status == 404


@SIZES
@pytest.mark.parametrize("difference", [-1, 1])
def test_the_decoded_length_must_match(raw, bucket, size, difference):
    changes = {"x-amz-decoded-content-length": str(size + difference)}
    request = chunked(raw, f"/{bucket}/a", SIGNED, b"x" * size, changes=changes)
    assert error_of(raw.send("PUT", f"/{bucket}/a", *request)) == INCOMPLETE
    assert raw("HEAD", f"/{bucket}/a").status == 404


def test_many_tiny_chunks_are_refused(raw, bucket):
    assert raw.send("PUT", f"/{bucket}/a", *chunked(raw, f"/{bucket}/a", SIGNED, b"x" * 10, 1)).status == 200
    request = chunked(raw, f"/{bucket}/a", UNSIGNED_TRAILER, b"x" * 2000, 1)
    assert error_of(raw.send("PUT", f"/{bucket}/a", *request)) == (403, "InvalidChunkSizeError")


@pytest.mark.parametrize(
    ("headers", "code"),
    [
        ({"x-amz-content-sha256": "other"}, "InvalidArgument"),
        ({"x-amz-content-sha256": SIGNED, "x-amz-decoded-content-length": "-1"}, "InvalidArgument"),
        ({"x-amz-trailer": CRC32}, "InvalidRequest"),
        ({"x-amz-decoded-content-length": "1", "Content-Encoding": "aws-chunked"}, "InvalidRequest"),
    ],
)
def test_contradictory_headers(raw, bucket, headers, code):
    assert error_of(raw("PUT", f"/{bucket}/a", b"1\r\nx\r\n0\r\n\r\n", headers)) == (400, code)


def test_signed_chunks_need_a_signed_request(daemon, bucket):
    answer = RawS3(daemon, None)("PUT", f"/{bucket}/a", b"", {"x-amz-content-sha256": SIGNED})
    assert error_of(answer) == (400, "InvalidRequest")
