"""
Compares the S3 API with the REST API of the same daemon, and with MinIO if it is on the PATH.

Requests are signed in advance as boto3 signs them over plain HTTP, with the body's SHA-256 and a CRC32.
"""

import base64
import contextlib
import hashlib
import itertools
import os
import re
import shutil
import subprocess
import time
import zlib
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import NamedTuple

from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from benchmarks.clients import UnexpectedResponse, download, request_rate, send_request, upload
from benchmarks.figures import GIB, MIB, Figure, Scale, compare, interleave
from benchmarks.large import make_source
from benchmarks.pages import PAGE, fill
from benchmarks.servers import USER, Server, daemon
from benchmarks.subjects import MINIO_KEY, minio
from benchmarks.wrk import cpu_seconds
from tests.support.daemon import Daemon
from tests.support.s3_api import s3_address, s3_settings
from tests.support.waiting import eventually

UNSIGNED = "x-amz-content-sha256: UNSIGNED-PAYLOAD\r\n"

_SMALL = b"x" * 1024
_FILES = 1000
_PART_BYTES = 8 * MIB
_PARALLEL_PARTS = 10
"""The defaults of boto3 and the AWS CLI."""
_MAX_PUT_RATE = 8000


class S3Server(Server):
    """A server that gets signed requests. The payload hash is that of an empty body unless a header gives it."""

    def __init__(self, port: int, secret: str) -> None:
        super().__init__(port)
        self._signer = SigV4Auth(Credentials(USER, secret), "s3", "us-east-1")

    def head(self, method: str, target: str, extra_headers: str = "") -> bytes:
        """See :class:`Server`."""
        lines = (line.partition(": ") for line in extra_headers.splitlines())
        headers = {"x-amz-content-sha256": hashlib.sha256().hexdigest()} | {name: value for name, _, value in lines}
        request = AWSRequest(method, f"http://{self.host}:{self.port}{target}", headers)
        self._signer.add_auth(request)
        signed = "".join(f"{name}: {value}\r\n" for name, value in request.headers.items())
        return f"{method} {target} HTTP/1.1\r\nHost: {self.host}:{self.port}\r\n{signed}\r\n".encode()


def payload_digests(chunks: Iterable[bytes], with_crc: bool = True) -> str:
    """Return the headers with which boto3 sends the digests of a body."""
    sha256, crc = hashlib.sha256(), 0
    for chunk in chunks:
        sha256.update(chunk)
        crc = zlib.crc32(chunk, crc)
    checksum = f"x-amz-checksum-crc32: {base64.b64encode(crc.to_bytes(4)).decode()}\r\n"
    return f"x-amz-content-sha256: {sha256.hexdigest()}\r\n{checksum if with_crc else ''}"


def _parts(source: Path) -> Iterator[bytes]:
    with source.open("rb") as file:
        yield from iter(partial(file.read, _PART_BYTES), b"")


class Api(NamedTuple):
    """An API under test, the URL of its bucket, and the process whose CPU time counts."""

    server: Server
    bucket: str
    pid: int

    @property
    def is_s3(self) -> bool:
        """Whether requests are signed."""
        return isinstance(self.server, S3Server)


@contextlib.contextmanager
def _subjects(directory: Path) -> Iterator[tuple[Daemon, dict[str, Api]]]:
    with contextlib.ExitStack() as stack:
        node, rest = stack.enter_context(daemon(directory / "daemon", s3_settings()))
        subjects = {
            "S3": Api(S3Server(s3_address(node)[1], node.keys[USER]), "/bucket", node.pid),
            "REST": Api(rest, "/v1/files/bucket", node.pid),
        }
        if shutil.which("minio"):
            version = subprocess.run(["minio", "--version"], check=True, capture_output=True, text=True).stdout
            pid, server = stack.enter_context(minio(directory / "minio"))
            subjects[f"MinIO {version.split()[2]}"] = Api(S3Server(server.port, MINIO_KEY), "/bucket", pid)
        for subject in subjects.values():
            if subject.is_s3:
                eventually(partial(creates_bucket, subject), what="the bucket")
        yield node, subjects


def creates_bucket(subject: Api) -> bool:
    """Try to create the bucket. A server that is starting may refuse."""
    with contextlib.suppress(UnexpectedResponse):
        send_request(subject.server, "PUT", subject.bucket)
        return True
    return False


def _figures(name: str, unit: str, rounds: int, measures: dict[str, Callable[[], float]]) -> Iterator[Figure]:
    """Compare S3 with each of the other subjects."""
    results = interleave(rounds, measures)
    ours = results.pop("S3")
    for other, theirs in results.items():
        yield compare(f"{name}, vs. {other.split()[0]}", (ours, theirs), unit, other)


def _cost(subject: Api, requests: list[bytes], seconds: float) -> float:
    before, sent = cpu_seconds(subject.pid), itertools.count()
    request_rate(subject.server, (requests[number % len(requests)] for number in sent), seconds)
    return 1e6 * (cpu_seconds(subject.pid) - before) / next(sent)


def _put_cost(subject: Api, seconds: float) -> float:
    headers = f"Content-Length: {len(_SMALL)}\r\n{payload_digests([_SMALL]) if subject.is_s3 else ''}"
    prefix, count = f"{subject.bucket}/written/{time.time_ns()}", int(_MAX_PUT_RATE * seconds)
    requests = [subject.server.head("PUT", f"{prefix}/{number}", headers) + _SMALL for number in range(count)]
    return _cost(subject, requests, seconds)


def small_put_cost(node: Daemon, seconds: float) -> float:
    """Return the microseconds of CPU time that a node takes for a PutObject of 1 KiB."""
    subject = Api(S3Server(s3_address(node)[1], node.keys[USER]), "/bucket", node.pid)
    eventually(partial(creates_bucket, subject), what="the bucket")
    return _put_cost(subject, seconds)


def measure_small(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Measure the CPU time of 1 KiB requests over 32 connections."""

    def get(subject: Api) -> float:
        own = "x-amz-checksum-mode: ENABLED\r\namz-sdk-invocation-id: {}\r\n" if subject.is_s3 else ""
        targets = [f"{subject.bucket}/read/{number}" for number in range(_FILES)]
        requests = [subject.server.head("GET", each, own.format(n)) for n, each in enumerate(targets)]
        return _cost(subject, requests, scale.load_seconds)

    def put(subject: Api) -> float:
        return _put_cost(subject, scale.load_seconds)

    with _subjects(directory) as (_, subjects):
        for subject in subjects.values():
            for number in range(_FILES if subject.is_s3 else 0):
                send_request(
                    subject.server, "PUT", f"{subject.bucket}/read/{number}", _SMALL, payload_digests([_SMALL])
                )
        for name, send in (("GET", get), ("PUT", put)):
            measures: dict[str, Callable[[], float]] = {key: partial(send, each) for key, each in subjects.items()}
            yield from _figures(f"CPU per 1 KiB {name}", "us", scale.load_rounds, measures)


def measure_large(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Measure large transfers, and the daemon's memory use during them."""
    source = make_source(directory / "source", scale.large_bytes)
    whole, of_parts = payload_digests(_parts(source)), [payload_digests([part]) for part in _parts(source)]

    def put(subject: Api, in_parts: bool = False) -> float:
        target = f"{subject.bucket}/large"
        with contextlib.suppress(UnexpectedResponse):
            send_request(subject.server, "DELETE", target)
        os.sync()
        if in_parts and subject.is_s3:
            return upload_in_parts(subject.server, target, source, of_parts) / GIB
        return upload(subject.server, target, source, whole if subject.is_s3 else "") / GIB

    def get(subject: Api) -> float:
        return download(subject.server, f"{subject.bucket}/large", scale.large_bytes) / GIB

    rows: dict[str, Callable[[Api], float]] = {
        "multipart upload": partial(put, in_parts=True),
        "large PUT": put,
        "large GET": get,
    }
    with _subjects(directory) as (node, subjects):
        before = node.resident_bytes()
        node.forget_peak()
        for name, send in rows.items():
            measures: dict[str, Callable[[], float]] = {key: partial(send, each) for key, each in subjects.items()}
            yield from _figures(name, "GiB/s", scale.rounds, measures)
        growth = (node.resident_bytes(peak=True) - before) / MIB
    detail = f"peak growth in resident memory, with objects of {scale.large_bytes // MIB} MiB"
    yield Figure("memory during these transfers", growth, detail, unit="MiB")


def upload_in_parts(server: Server, target: str, source: Path, digests: list[str] | None = None) -> float:
    """
    Return the bytes per second from the start of an upload to the end of its completion.

    :param digests: the headers with the digests of each part. Without them, the payloads are unsigned.
    """

    def send_part(number: int) -> str:
        url, start = f"{target}?partNumber={number}&uploadId={upload_id}", (number - 1) * _PART_BYTES
        headers = digests[number - 1] if digests else UNSIGNED
        with server.connect() as connection, source.open("rb") as file:
            connection.sendall(server.head("PUT", url, f"Content-Length: {_PART_BYTES}\r\n{headers}"))
            connection.sendfile(file, start, _PART_BYTES)
            etag = _field(r"(?i)\r\netag: (\S+)", connection.recv(65536))
        checksum = f"<ChecksumCRC32>{headers.split()[-1]}</ChecksumCRC32>" if digests else ""
        return f"<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag>{checksum}</Part>"

    started = time.perf_counter()
    algorithm = "x-amz-checksum-algorithm: CRC32\r\n" if digests else ""
    created = send_request(server, "POST", f"{target}?uploads=", b"", algorithm)
    upload_id = _field("<UploadId>(.*)</UploadId>", created)
    with ThreadPoolExecutor(_PARALLEL_PARTS) as threads:
        parts = "".join(threads.map(send_part, range(1, source.stat().st_size // _PART_BYTES + 1)))
    body = f"<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>".encode()
    completed = send_request(server, "POST", f"{target}?uploadId={upload_id}", body, payload_digests([body], False))
    _field("<ETag>(.*)</ETag>", completed)
    return source.stat().st_size / (time.perf_counter() - started)


def _field(pattern: str, response: bytes) -> str:
    match = re.search(pattern, response.decode())
    if match is None:
        raise UnexpectedResponse(repr(response))
    return match[1]


def _is_idle(pid: int) -> bool:
    before = cpu_seconds(pid)
    time.sleep(6)  # longer than the interval of the usage job
    return cpu_seconds(pid) - before < 0.3


def measure_listings(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Time a page from the middle of a large bucket, and the only page of a small one."""
    count = 10 * scale.directory_entries

    def page(server: Server, target: str) -> float:
        started = time.perf_counter()
        listed = send_request(server, "GET", target).count(b"<Key>")
        if listed != PAGE:
            raise UnexpectedResponse(f"{target} lists {listed} keys")
        return 1000 * (time.perf_counter() - started)

    with _subjects(directory) as (node, subjects):
        node.terminate()
        fill(node, "/small", PAGE)
        fill(node, "/large", count)
        node.start()
        ours, rounds = subjects.pop("S3").server, 10 * scale.rounds
        servers = {"S3": ours} | {name: each.server for name, each in subjects.items() if each.is_s3}
        for server, number in itertools.product(servers.values(), range(PAGE)):
            send_request(server, "PUT", f"/bucket/{number:06}", _SMALL, payload_digests([_SMALL]))
        # The background jobs first catch up with the files that were added while the daemon was stopped.
        eventually(partial(_is_idle, node.pid), within_seconds=900, what="an idle daemon")
        middle = partial(page, ours, f"/large?list-type=2&start-after={count // 2:06}")
        times = interleave(rounds, {"large": middle, "small": partial(page, ours, "/small?list-type=2")})
        name = f"page of {PAGE:,} keys among {count:,}"
        yield compare(name, (times["large"], times["small"]), "ms", f"among {PAGE:,}")
        measures: dict[str, Callable[[], float]] = {
            key: partial(page, server, "/bucket?list-type=2") for key, server in servers.items()
        }
        yield from _figures(f"page of {PAGE:,} keys", "ms", rounds, measures)
