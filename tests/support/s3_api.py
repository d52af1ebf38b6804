"""Clients for the S3 API of a test daemon: boto3, and raw requests that botocore signs."""

import contextlib
import os
import secrets
from collections.abc import Iterator, Mapping
from functools import cache
from typing import Any
from xml.etree import ElementTree

import boto3
import botocore
import pytest
from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.config import Config
from botocore.credentials import Credentials
from botocore.exceptions import ClientError

from tests.support.daemon import Daemon, merged
from tests.support.http import Address, Answer, Body, Client
from tests.support.ports import free_port

KEY_SECRET = "the key secret of the S3 tests"
REGION = "us-east-1"

Signer = str | tuple[str, str] | None
"""A user in the daemon's configuration, an access key ID with its secret, or ``None`` for anonymous requests."""

os.environ["AWS_EC2_METADATA_DISABLED"] = "true"


def s3_settings(settings: Mapping[str, Any] | None = None, host: str = "127.0.0.1") -> dict[str, Any]:
    """Return a daemon's settings with the S3 API on a free port."""
    own = {"s3": {"listen_addr": f"{host}:{free_port(host)}"}, "auth": {"key_secret": KEY_SECRET}}
    return merged(own, settings or {})


def s3_address(daemon: Daemon) -> Address:
    """Return the host and port of a daemon's S3 API."""
    host, _, port = daemon.settings["s3"]["listen_addr"].rpartition(":")
    return host, int(port)


def s3_endpoint(daemon: Daemon) -> str:
    """Return the URL of a daemon's S3 API."""
    host, port = s3_address(daemon)
    return f"{'https' if daemon.secure else 'http'}://{host}:{port}"


def credentials_of(daemon: Daemon, signer: str | tuple[str, str]) -> tuple[str, str]:
    """Return the access key ID and the secret of a signer."""
    return (signer, daemon.keys[signer]) if isinstance(signer, str) else signer


@cache
def _session() -> Any:
    """Return one session for all clients, because loading the service model is slow."""
    return boto3.session.Session()


def s3_client(daemon: Daemon, signer: Signer = "alice", **config: Any) -> Any:
    """Return a boto3 client that does not retry. ``config`` holds arguments of botocore's ``Config``."""
    access_key, secret = credentials_of(daemon, signer or "alice")
    defaults = {"retries": {"total_max_attempts": 1}, "proxies": {}, "read_timeout": 30}
    if signer is None:
        defaults["signature_version"] = botocore.UNSIGNED
    return _session().client(
        "s3",
        endpoint_url=s3_endpoint(daemon),
        region_name=config.pop("region_name", REGION),
        aws_access_key_id=access_key,
        aws_secret_access_key=secret,
        verify=str(daemon.cert_path) if daemon.secure else None,
        config=Config(**defaults | config),
    )


def new_bucket(client: Any, **options: Any) -> str:
    """Create a bucket with a random name, and return the name."""
    name = f"bucket-{secrets.token_hex(6)}"
    client.create_bucket(Bucket=name, **options)
    return name


@contextlib.contextmanager
def refused(status: int, code: str) -> Iterator[None]:
    """Assert that a boto3 call fails with this error. For HEAD, the code is the status as text."""
    with pytest.raises(ClientError) as caught:
        yield
    response = caught.value.response
    assert (response["ResponseMetadata"]["HTTPStatusCode"], response["Error"]["Code"]) == (status, code), response


def error_of(answer: Answer) -> tuple[int, str | None]:
    """Return the status and the S3 error code of a raw response. The code is ``None`` if there is no error."""
    if answer.status < 300 or not answer.body:
        return answer.status, None
    return answer.status, ElementTree.fromstring(answer.body).findtext("Code")


class _Auth(S3SigV4Auth):  # type: ignore[misc]
    """A signer that keeps the payload hash that a test has chosen."""

    def payload(self, request: Any) -> str:
        return str(request.context.get("payload") or super().payload(request))


class RawS3:
    """A client that sends requests exactly as given. Each request uses a new connection."""

    def __init__(self, daemon: Daemon, signer: Signer = "alice") -> None:
        self.daemon = daemon
        self.signer = signer
        self.http = Client(s3_address(daemon), None, tls=daemon.trust())

    def sign(
        self, method: str, target: str, body: bytes = b"", headers: Mapping[str, str] | None = None
    ) -> dict[str, str]:
        """Return ``headers`` with a Version 4 signature. ``x-amz-content-sha256`` defaults to the body's hash."""
        if self.signer is None:
            return dict(headers or {})
        request = AWSRequest(method, s3_endpoint(self.daemon) + target, dict(headers or {}), body)
        request.context["payload"] = request.headers.get("x-amz-content-sha256")
        _Auth(Credentials(*credentials_of(self.daemon, self.signer)), "s3", REGION).add_auth(request)
        return dict(request.headers)

    def send(self, method: str, target: str, body: Body = None, headers: Mapping[str, str] | None = None) -> Answer:
        """Send a request without signing it. An iterable body is sent with ``Transfer-Encoding: chunked``."""
        with contextlib.closing(self.http.twin()) as client:
            return client.request(method, target, body, headers)

    def __call__(
        self, method: str, target: str, body: bytes | None = None, headers: Mapping[str, str] | None = None
    ) -> Answer:
        """Sign and send a request. ``target`` is the percent-encoded path and query."""
        return self.send(method, target, body, self.sign(method, target, body or b"", headers))


def target_of(url: str) -> str:
    """Return the path and query of a presigned URL."""
    return "/" + url.split("/", 3)[3]


def form_request(
    fields: Mapping[str, str], content: bytes = b"content", filename: str = "a.txt"
) -> tuple[bytes, dict[str, str]]:
    """Return the body and the headers that a browser sends for a form whose last input is its submit button."""
    parts = [(f'name="{name}"', value.encode()) for name, value in fields.items()]
    parts += [(f'name="file"; filename="{filename}"', content), ('name="submit"', b"Upload")]
    body = b"".join(
        f"--boundary\r\nContent-Disposition: form-data; {names}\r\n\r\n".encode() + value + b"\r\n"
        for names, value in parts
    )
    return body + b"--boundary--\r\n", {"Content-Type": "multipart/form-data; boundary=boundary"}
