"""The bucket of nodes without a disk, behind a proxy that records the traffic of blobs and sidecars."""

import http.client
import secrets
import threading
from contextlib import closing, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import NamedTuple
from urllib.parse import urlsplit

from botocore.exceptions import ClientError

from tests.support.s3 import shared_server


class Transfer(NamedTuple):
    """One request, with the bytes of content that the node sent and fetched."""

    method: str
    target: str
    sent: int
    fetched: int


class Traffic(list):
    @property
    def content(self):
        """The bytes of blobs that were sent and fetched."""
        blobs = [each for each in self if "/blobs/" in each.target]
        return sum(each.sent for each in blobs), sum(each.fetched for each in blobs)


class RecordedBucket:
    """
    A new prefix on the shared S3 server.

    :ivar refusal: if set, the status and the error code of every server-side copy.
    """

    def __init__(self):
        self.server, self.prefix = shared_server(), f"diskless-{secrets.token_hex(6)}/"
        self.traffic, self.refusal = Traffic(), None
        self.damaged_ids = set()
        self._proxy = ThreadingHTTPServer(("127.0.0.1", 0), _Handler)
        self._proxy.bucket = self
        threading.Thread(target=self._proxy.serve_forever, args=(0.05,), daemon=True).start()

    def settings(self, **backend):
        """Return the configuration of a node without a disk."""
        own = {
            "localfs_root_path": "",
            "default_backend": "s3",
            "s3_bucket_name": self.server.bucket,
            "s3_key_prefix": self.prefix,
            "s3_endpoint": f"http://127.0.0.1:{self._proxy.server_port}",
            "s3_access_key": self.server.access_key,
            "s3_secret_key": self.server.secret_key,
        }
        return {"backend": own | backend}

    @contextmanager
    def recording(self):
        """Yield the :class:`Traffic` of a block, without deletions and without the checks of damaged blobs."""
        self.traffic = Traffic()
        yield self.traffic
        self.traffic = Traffic()

    def blobs(self):
        """Return the keys of all blobs, oldest first."""
        return sorted(self.server.keys(f"{self.prefix}blobs/"), key=lambda key: key.rpartition("/")[2])

    def contents(self):
        """Return the content of each blob. The nodes may delete a replaced one after it is listed."""
        found = []
        for key in self.blobs():
            try:
                found.append(self.read(key))
            except ClientError as error:
                if error.response["Error"]["Code"] != "NoSuchKey":
                    raise
        return found

    def read(self, key):
        return self.server.client().get_object(Bucket=self.server.bucket, Key=key)["Body"].read()

    def replace(self, key, content):
        """Overwrite an object, or delete it if the content is ``None``."""
        self.damaged_ids.add(key.rpartition("/")[2])
        if content is None:
            self.server.client().delete_object(Bucket=self.server.bucket, Key=key)
        else:
            self.server.client().put_object(Bucket=self.server.bucket, Key=key, Body=content)

    def close(self):
        self._proxy.shutdown()
        self._proxy.server_close()


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self):
        with suppress(OSError):
            super().handle()

    def _forward(self):
        bucket, method, length = self.server.bucket, self.command, int(self.headers.get("Content-Length", 0))
        if len(body := self.rfile.read(length)) < length:
            return
        if bucket.refusal and "x-amz-copy-source" in self.headers:
            status, code = bucket.refusal
            self._respond(status, {}, f"<Error><Code>{code}</Code><Message>no</Message></Error>".encode())
            return
        with closing(http.client.HTTPConnection(urlsplit(bucket.server.endpoint).netloc)) as connection:
            connection.request(method, self.path, body, dict(self.headers))
            response = connection.getresponse()
            content = response.read()
        is_counted = method != "DELETE" and self.path.rpartition("/")[2] not in bucket.damaged_ids
        if is_counted and ("/blobs/" in self.path or "/sums/" in self.path):
            sizes = length if method == "PUT" else 0, len(content) if method == "GET" else 0
            bucket.traffic.append(Transfer(method, self.path, *sizes))
        self._respond(response.status, {name.lower(): value for name, value in response.getheaders()}, content)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = _forward

    def _respond(self, status, headers, content):
        self.send_response_only(status)
        for name, value in ({"content-length": len(content)} | headers).items():
            if name not in ("connection", "transfer-encoding"):
                self.send_header(name, value)
        self.end_headers()
        self.wfile.write(content)
