"""Damaged input makes the S3 parsers raise an S3 error, and nothing else. All runs are seeded."""

import base64
import contextlib
import json
import time
from random import Random

import pytest

from callfs.web.s3 import xml
from callfs.web.s3.auth.chunked import ChunkDecoder, SignatureChain
from callfs.web.s3.auth.claims import Scope
from callfs.web.s3.errors import S3Error
from callfs.web.s3.form_data import FormReader
from callfs.web.s3.post_policy import parse_policy
from tests import tiers
from tests.support.aws_chunked import FORMS, SIGNED, UNSIGNED_TRAILER, encode
from tests.support.mutation import mutate, split
from tests.support.s3_api import form_request

ROUNDS = tiers.sized(1000, 15_000)

SCOPE = Scope("20260131/us-east-1/s3/aws4_request", "20260131T081500Z")
HEADERS = {"Authorization": f"Credential=alice/{SCOPE.text}, Signature=seed", "X-Amz-Date": SCOPE.time}
TRAILER = {"x-amz-checksum-crc32": "AAAAAA=="}
FORM_TYPE = form_request({})[1]["Content-Type"]


def decode(form, length, chunks):
    chain = None if form == UNSIGNED_TRAILER else SignatureChain("secret", SCOPE, "seed")
    decoder = ChunkDecoder(length, chain, None if form == SIGNED else TRAILER)
    return b"".join(map(decoder.feed, chunks)), decoder.finish()


def read_form(chunks, content_type=FORM_TYPE):
    """Run the reader to its end. It never has to wait, because all chunks have arrived."""

    async def body():
        for chunk in chunks:
            yield chunk

    async def read():
        reader = FormReader(content_type, body())
        return await reader.fields(), b"".join([chunk async for chunk in reader.file()])

    with pytest.raises(StopIteration) as result:
        read().send(None)
    return result.value.value


@pytest.mark.parametrize("form", FORMS)
def test_chunked_bodies(form):
    """Only the original passes if the chunks are signed, however the body is split."""
    random = Random(form)
    for _ in range(ROUNDS):
        chunks = [random.randbytes(random.randint(1, 40)) for _ in range(random.randrange(4))]
        content, body = b"".join(chunks), encode(form, chunks, TRAILER, "secret", HEADERS)
        original = content, {} if form == SIGNED else TRAILER
        length = random.choice((len(content), None))
        assert decode(form, length, split(random, body)) == original
        with contextlib.suppress(S3Error):
            found = decode(form, length, split(random, mutate(random, body)))
            assert length in (None, len(found[0]))
            assert form == UNSIGNED_TRAILER or found == original


def test_forms():
    random = Random(1)
    for _ in range(ROUNDS):
        content = b"".join(
            random.choices((b"\r\n", b"--", b"boundar", b"\r\n--boundar", b"\xff"), k=random.randrange(8))
        )
        body, _ = form_request({"Key": "é", "a": "\r\n"}, content)
        assert read_form(split(random, body)) == ({"key": "é", "a": "\r\n"}, content)
        with contextlib.suppress(S3Error):
            read_form(split(random, mutate(random, body)))
        with contextlib.suppress(S3Error):
            read_form([body], mutate(random, FORM_TYPE.encode()).decode("latin-1"))
        with pytest.raises(S3Error):
            read_form(split(random, body[: random.randrange(len(body) - 2)]))


def test_policies():
    random = Random(2)
    conditions = [{"bucket": "b"}, ["starts-with", "$key", ""], ["content-length-range", 0, 10]]
    document = json.dumps({"expiration": "2026-01-31T08:15:00Z", "conditions": conditions}).encode()
    values = [
        None,
        True,
        -1,
        1.5,
        10**30,
        "",
        "eq",
        "$key",
        "content-length-range",
        [],
        {},
        [[]],
        {"a": {}},
        {"a": None},
    ]
    for _ in range(ROUNDS):
        odd = {
            "expiration": "2026-01-31T08:15:00Z",
            "conditions": [random.choice([*values, random.choices(values, k=3)])],
        }
        encoded = [base64.b64encode(each) for each in (mutate(random, document), json.dumps(odd).encode())]
        for text in (*encoded, mutate(random, base64.b64encode(document))):
            with contextlib.suppress(S3Error):
                parse_policy(text.decode("latin-1")).check({"bucket": "b", "key": "a"}, 0)


def test_xml():
    random = Random(3)
    document = (
        f'{xml.DECLARATION}<A xmlns="{xml.NAMESPACE}"><B>12</B><C>true</C><D a="1">&amp;é<E/></D></A>'.encode()
    )
    for _ in range(ROUNDS):
        with contextlib.suppress(S3Error):
            root = xml.parse(mutate(random, document), "A")
            root.only("B", "C", "D").integer("B"), root.boolean("C"), root.required("D").text("E")


@pytest.mark.parametrize(
    "parse",
    [
        lambda: decode(UNSIGNED_TRAILER, None, [b"1\r\nx\r\n" * 200_000]),
        lambda: decode(UNSIGNED_TRAILER, None, [b"0" * 1_000_000]),
        lambda: decode(UNSIGNED_TRAILER, None, [b"0\r\n", b"\r\n" * 500_000]),
        lambda: read_form(iter(lambda: b"\r", None)),
        lambda: read_form(iter(lambda: b'--boundary\r\nContent-Disposition: a; name="a"\r\n\r\n\r\n', None)),
        lambda: read_form([], "multipart/form-data" + ';a="\\" ' * 2000 + ";" + " " * 8000),
        lambda: parse_policy(base64.b64encode(b'"' + b'\\"' * 7000).decode()),
        lambda: parse_policy(base64.b64encode(b"[" * 15_000).decode()),
        lambda: xml.parse(b"<A>" * 1_000_000, "A"),
        lambda: xml.parse(b"<A>" + b"<B/>" * 1_000_000, "A", 50_000),
        lambda: xml.parse(b'<A xmlns="' + b"n" * 500_000 + b'">' + b"<B/>" * 40_000 + b"</A>", "A", 50_000),
        lambda: xml.parse(b'<!DOCTYPE A [<!ENTITY a "aaaa"><!ENTITY b "&a;&a;">]><A>&b;</A>', "A"),
    ],
)
def test_oversized_and_endless_input_is_refused_quickly(parse):
    started = time.process_time()
    with pytest.raises(S3Error):
        parse()
    assert time.process_time() - started < 1
