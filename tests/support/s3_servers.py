"""
What S3 servers do differently from the one that the tests start: each function teaches a proxy in front of it.

They were seen on SeaweedFS 4.44, Garage 1.2, versitygw 1.0 and rclone 1.76, or are documented by Cloudflare R2,
Backblaze B2 and Google.
"""

import re
from collections.abc import Callable, Mapping
from typing import Any
from urllib.parse import parse_qs, quote, urlsplit

from tests.support.faulty_s3 import Act, FaultyS3, Seen, page, reply

ALWAYS = 1_000_000_000
_HEAD_END = b"\r\n\r\n"

Change = Callable[[bytes], bytes]


def seaweedfs(proxy: FaultyS3) -> None:
    """It has no key to encrypt with, and lists uploads without their time, nor the key at which a page ends."""
    keys: dict[str, str] = {}

    def uploads(near: Any, seen: Seen) -> None:
        marker = _query(seen).get("upload-id-marker", "")
        more = "&max-uploads=2" + (f"&key-marker={quote(keys[marker])}" if marker in keys else "")

        def answer(data: bytes) -> None:
            found = re.search(rb"<NextUploadIdMarker>(.+?)</NextUploadIdMarker>", data)
            key = re.search(rb"<NextKeyMarker>(.+?)</NextKeyMarker>", data)
            if found and key:
                keys[found[1].decode()] = key[1].decode()
            near.send(_with_body(data, rb"<(Initiated|NextKeyMarker)>.*?</\1>", b""))

        near.pass_on(_with_target(seen, seen.target + more), answer)

    proxy.on(r"GET .*\?(.*&)?uploads", uploads, ALWAYS)
    proxy.on("^(PUT|POST) ", _unless("x-amz-server-side-encryption", reply(500, "InternalError")), ALWAYS)


def garage(proxy: FaultyS3) -> None:
    """It passes over encryption and conditions on writes, as versitygw does, and has few headers of its own."""

    def act(near: Any, seen: Seen) -> None:
        raw = _without_headers(seen.raw, rb"(x-amz-server-side-encryption[^:]*|if-none-match)")
        near.pass_on(_with_raw(seen, raw), lambda data: near.send(_without_headers(data, rb"x-amz-[^:]*")))

    proxy.on(".", act, ALWAYS)


def rclone(proxy: FaultyS3) -> None:
    """It sends ranges with status 200, calls new uploads by another name, and a list without any an error."""

    def answered(change: Change) -> Act:
        return lambda near, seen: near.pass_on(seen, lambda data: near.send(change(data)))

    def uploads(data: bytes) -> bytes:
        return data if b"<Upload>" in data else _error(404, "NoSuchUpload")

    proxy.on(r"GET .*\?(.*&)?uploads", answered(uploads), ALWAYS)
    proxy.on(r"GET [^?]*$", answered(lambda data: re.sub(rb"^(\S+) 206 ", rb"\1 200 ", data)), ALWAYS)
    created = rb"InitiateMultipartUploadResult"
    proxy.on(r"POST .*\?uploads", answered(lambda data: _with_body(data, created, created[:-6])), ALWAYS)


def r2(proxy: FaultyS3) -> None:
    """It wants all parts but the last to have one size."""
    sizes: dict[str, dict[int, int]] = {}

    def part(near: Any, seen: Seen) -> None:
        query = _query(seen)
        sizes.setdefault(query["uploadId"], {})[int(query["partNumber"])] = len(seen.body)
        near.pass_on(seen)

    def complete(near: Any, seen: Seen) -> None:
        *first, _ = [size for _, size in sorted(sizes[_query(seen)["uploadId"]].items())]
        if len(set(first)) > 1:
            reply(400, "InvalidPart")(near, seen)
        else:
            near.pass_on(seen)

    proxy.on("PUT .*partNumber", part, ALWAYS)
    proxy.on("POST .*uploadId", complete, ALWAYS)


def b2(proxy: FaultyS3) -> None:
    """It knows no checksums but those of the signature."""
    refusal = "<Error><Code>InvalidArgument</Code><Message>Unsupported header '{}' received</Message></Error>"
    for name in ("x-amz-checksum-sha256", "x-amz-checksum-algorithm"):
        act = _unless(name, reply(400, body=refusal.format(name).encode()))
        proxy.on("^PUT " if name.endswith("256") else "^POST ", act, ALWAYS)


def google(proxy: FaultyS3) -> None:
    """It copies no parts."""
    proxy.on("PUT .*partNumber", _unless("x-amz-copy-source", reply(501, "NotImplemented")), ALWAYS)


def restarting_proxy(proxy: FaultyS3) -> None:
    """A proxy with pages of its own, which can't reach the server for every fourth request."""
    pages = [reply(404, body=b"404 page not found\n"), page(502, "Bad Gateway"), page(200)]
    count = 0

    def act(near: Any, seen: Seen) -> None:
        nonlocal count
        count += 1
        if count % 4:
            near.pass_on(seen)
        else:
            pages[count // 4 % len(pages)](near, seen)

    proxy.on(".", act, ALWAYS)


SERVERS: Mapping[str, Callable[[FaultyS3], None]] = {
    server.__name__: server for server in (seaweedfs, garage, rclone, r2, b2, google, restarting_proxy)
}


def _unless(header: str, refusal: Act) -> Act:
    """Pass on what comes without a header."""

    def act(near: Any, seen: Seen) -> None:
        if header in seen.headers:
            refusal(near, seen)
        else:
            near.pass_on(seen)

    return act


def _query(seen: Seen) -> dict[str, str]:
    query = parse_qs(urlsplit(seen.target).query, keep_blank_values=True)
    return {name: values[0] for name, values in query.items()}


def _with_target(seen: Seen, target: str) -> Seen:
    return _with_raw(seen, seen.raw.replace(seen.target.encode(), target.encode(), 1))


def _with_raw(seen: Seen, raw: bytes) -> Seen:
    return Seen(seen.method, seen.target, seen.headers, seen.body, raw)


def _with_body(data: bytes, pattern: bytes, replacement: bytes) -> bytes:
    head, _, body = data.partition(_HEAD_END)
    body = re.sub(pattern, replacement, body, flags=re.DOTALL)
    head = re.sub(rb"(?im)^content-length:.*?$", b"Content-Length: %d\r" % len(body), head + b"\r\n")[:-2]
    return head + _HEAD_END + body


def _without_headers(data: bytes, names: bytes) -> bytes:
    head, _, body = data.partition(_HEAD_END)
    return re.sub(rb"(?im)^" + names + rb":.*\r\n", b"", head + b"\r\n") + b"\r\n" + body


def _error(status: int, code: str) -> bytes:
    body = f"<Error><Code>{code}</Code></Error>".encode()
    return b"HTTP/1.1 %d X\r\nContent-Length: %d\r\n\r\n" % (status, len(body)) + body
