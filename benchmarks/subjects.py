"""
The file servers that are compared side by side: CallFS with default settings, nginx, MinIO and SeaweedFS.

MinIO and SeaweedFS take part only if they are on the PATH. Like nginx, they serve anonymous requests, whereas
CallFS authenticates and logs each request, and checks a grant for it.
"""

import contextlib
import hashlib
import http.client
import json
import os
import shutil
import ssl
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from benchmarks.clients import CONNECTIONS, UnexpectedResponse
from benchmarks.figures import Figure, compare, interleave
from benchmarks.servers import USER, Server, nginx, process
from callfs.client import Client
from tests.support.daemon import Daemon
from tests.support.ports import free_port
from tests.support.releases import PREVIOUS_RELEASE, extract_release
from tests.support.waiting import eventually

CALLFS, NGINX, MINIO, SEAWEEDFS = "CallFS", "nginx", "MinIO", "SeaweedFS"

NEW_CONFIGURATION = {"server": {"workers": "auto", "enable_quic": False}, "backend": {"inline_max_size": "auto"}}
"""The settings in which a new configuration differs from that of a test daemon."""

WITHOUT_SCRUB = {"erasure": {"scrub_rate": "1B"}}
"""The settings that stall the scrubber, whose first pass over a large store would run during a measurement."""

MINIO_KEY = "a secret for the benchmark"

_PUBLIC_BUCKET = {
    "Version": "2012-10-17",
    "Statement": [{"Effect": "Allow", "Principal": "*", "Action": "s3:*", "Resource": "arn:aws:s3:::bucket/*"}],
}
_START_TIMEOUT_SECONDS = 60


@dataclass(frozen=True)
class Subject:
    """
    A running file server that accepts PUT and GET.

    :param prefix: the URL path of the directory that holds the files.
    :param ca_file: the certificate that the server presents, or ``None`` for plain HTTP.
    """

    port: int
    prefix: str = ""
    ca_file: Path | None = None
    headers: Mapping[str, str] = field(default_factory=dict)

    @property
    def url(self) -> str:
        """The URL of the directory that holds the files."""
        return f"{'https' if self.ca_file else 'http'}://127.0.0.1:{self.port}{self.prefix}"

    @property
    def header_options(self) -> list[str]:
        """The options that make curl, wrk or h2load send the headers."""
        return [part for name, value in self.headers.items() for part in ("-H", f"{name}: {value}")]

    def store(self, names: Sequence[str], content: bytes) -> None:
        """Create files that all have the same content."""
        with ThreadPoolExecutor(CONNECTIONS) as threads:
            shares = (names[first::CONNECTIONS] for first in range(CONNECTIONS))
            list(threads.map(partial(self._put, content, self.headers), shares))

    def _put(self, content: bytes, headers: Mapping[str, str], names: Iterable[str]) -> None:
        with contextlib.closing(self._connect()) as connection:
            for name in names:
                connection.request("PUT", f"{self.prefix}/{name}", content, dict(headers))
                response = connection.getresponse()
                body = response.read()
                if response.status >= 300:
                    raise UnexpectedResponse(f"PUT {self.url}/{name}: {response.status} {body!r}")

    def _connect(self) -> http.client.HTTPConnection:
        if self.ca_file is None:
            return http.client.HTTPConnection("127.0.0.1", self.port)
        context = ssl.create_default_context(cafile=self.ca_file)
        return http.client.HTTPSConnection("127.0.0.1", self.port, context=context)

    def accepts(self, name: str, content: bytes = b"x", headers: Mapping[str, str] | None = None) -> bool:
        """Send one PUT, and return whether it succeeded. A server that is starting may refuse it."""
        with contextlib.suppress(UnexpectedResponse, OSError):
            self._put(content, headers or {}, [name])
            return True
        return False


@contextlib.contextmanager
def subjects(
    directory: Path, others: Collection[str], *, secure: bool = False, environment: Mapping[str, str] | None = None
) -> Iterator[dict[str, Subject]]:
    """
    Run CallFS with ``environment``, nginx and those of ``others`` that are installed, and yield them by name.

    :param others: any of ``MINIO``, ``SEAWEEDFS`` and ``PREVIOUS_RELEASE``.
    """
    directory.mkdir()
    with contextlib.ExitStack() as stack:
        node = stack.enter_context(_node(directory, secure, environment))
        certificate = (node.cert_path, node.key_path) if secure else None
        ca_file = node.cert_path if secure else None
        found = {
            CALLFS: _shared_directory(node),
            NGINX: Subject(stack.enter_context(nginx(directory / "nginx", certificate)).port, "", ca_file),
        }
        if PREVIOUS_RELEASE in others:
            (directory / "released").mkdir()
            released = {**(environment or {}), "PYTHONPATH": str(extract_release(directory))}
            old = stack.enter_context(_node(directory / "released", secure, released))
            found[PREVIOUS_RELEASE] = _shared_directory(old)
        if MINIO in others and shutil.which("minio"):
            found[MINIO] = stack.enter_context(public_minio(directory / "minio", certificate))
        if SEAWEEDFS in others and shutil.which("weed"):
            found[SEAWEEDFS] = stack.enter_context(seaweedfs(directory / "seaweedfs"))[1]
        yield found


def side_by_side(
    name: str, unit: str, rounds: int, measures: Mapping[str, Callable[[], float]]
) -> Iterator[Figure]:
    """Run the measurements in alternating rounds, and compare that of CallFS with each of the others."""
    results = interleave(rounds, measures)
    ours = results.pop(CALLFS)
    for other, theirs in results.items():
        yield compare(f"{name}, vs. {other}", (ours, theirs), unit, other)


@contextlib.contextmanager
def _node(directory: Path, secure: bool, environment: Mapping[str, str] | None) -> Iterator[Daemon]:
    node = Daemon(directory, NEW_CONFIGURATION, fresh=True, secure=secure, environment=environment)
    with contextlib.closing(node):
        node.start()
        yield node


def _shared_directory(node: Daemon) -> Subject:
    ca_file = node.cert_path if node.secure else None
    return Subject(node.port, "/v1/files/shared", ca_file, {"Authorization": f"Bearer {_grantee(node)}"})


def _grantee(node: Daemon) -> str:
    """Create a user who can access ``/shared`` only through a grant, and return their key."""
    tls = ssl.create_default_context(cafile=node.cert_path) if node.secure else None
    with Client(node.origin, node.keys["carol"], tls=tls) as admin:
        admin.add_user("guest", restricted=True)
        admin.mkdir("/shared")
        admin.set_grants("/shared", {"user:guest": "write"})
        return admin.create_key(user="guest", level="manage").key


@contextlib.contextmanager
def minio(directory: Path, certificate: tuple[Path, Path] | None = None) -> Iterator[tuple[int, Server]]:
    """Run MinIO with one disk, and yield its process ID and address. Its root user is ``USER``."""
    certificates = directory / "certificates"
    certificates.mkdir(parents=True)
    for source, name in zip(certificate or (), ("public.crt", "private.key"), strict=False):
        shutil.copy(source, certificates / name)
    port = free_port()
    environment = os.environ | {
        "HOME": str(directory),
        "MINIO_ROOT_USER": USER,
        "MINIO_ROOT_PASSWORD": MINIO_KEY,
        "MINIO_UPDATE": "off",
        "MINIO_BROWSER": "off",
    }
    options = ("--quiet", "--certs-dir", str(certificates), "--address", f"127.0.0.1:{port}")
    with process(
        "minio", "server", *options, str(directory / "data"), port=port, environment=environment
    ) as server:
        yield server


@contextlib.contextmanager
def public_minio(directory: Path, certificate: tuple[Path, Path] | None = None) -> Iterator[Subject]:
    """Run MinIO with one disk, and yield a bucket that anyone can read and write."""
    with minio(directory, certificate) as (_, server):
        yield public_bucket(Subject(server.port, "", certificate and certificate[0]))


def public_bucket(root: Subject) -> Subject:
    """Create a bucket in MinIO that anyone can read and write."""
    signer = SigV4Auth(Credentials(USER, MINIO_KEY), "s3", "us-east-1")
    for name, body in (("bucket", b""), ("bucket?policy=", json.dumps(_PUBLIC_BUCKET).encode())):
        request = AWSRequest(
            "PUT", f"{root.url}/{name}", {"x-amz-content-sha256": hashlib.sha256(body).hexdigest()}
        )
        signer.add_auth(request)
        eventually(partial(root.accepts, name, body, dict(request.headers)), what="MinIO's bucket")
    return Subject(root.port, "/bucket", root.ca_file)


@contextlib.contextmanager
def seaweedfs(directory: Path) -> Iterator[tuple[int, Subject]]:
    """Run a master, a volume server and a filer in one process, and yield its ID and the filer."""
    directory.mkdir()
    ports = {f"{part}.port{kind}": free_port() for part in ("master", "volume", "filer") for kind in ("", ".grpc")}
    options = [f"-{name}={port}" for name, port in ports.items()]
    options += ["-ip=127.0.0.1", "-master.telemetry=false", "-master.volumeSizeLimitMB=1024", "-filer"]
    options += [f"-dir={directory}", f"-filer.localSocket={directory}/filer.sock"]
    with contextlib.ExitStack() as stack:
        for part in ("master", "volume", "filer"):
            # SeaweedFS leaves these behind, and has no option for their location.
            leftover = Path(f"/tmp/seaweedfs-{part}-grpc-{ports[f'{part}.port.grpc']}.sock")
            stack.callback(leftover.unlink, missing_ok=True)
        weed = process("weed", "-logtostderr", "server", *options, port=ports["master.port"])
        pid, _ = stack.enter_context(weed)
        # If the filer gets a file before the volume server has registered, it fails from then on.
        master, filer = Subject(ports["master.port"], "/dir"), Subject(ports["filer.port"], "/bucket")
        eventually(partial(master.accepts, "assign"), within_seconds=_START_TIMEOUT_SECONDS, what="a volume")
        eventually(partial(filer.accepts, "ready", bytes(1024)), what="the filer")
        yield pid, filer
