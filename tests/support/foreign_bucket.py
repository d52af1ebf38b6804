"""A read-only S3 server on loopback, with the habits of providers that moto does not imitate."""

import gzip
import hashlib
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, unquote, urlsplit

REGION = "eu-north-1"
MODIFIED = "2026-01-02T03:04:05Z"


class _Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        url = urlsplit(self.path)
        key = unquote(url.path).removeprefix("/bucket").removeprefix("/")
        signature, subresource = self.headers["Authorization"], url.query.partition("&")[0].rstrip("=")
        # Google rewrites Accept-Encoding before it checks the signature.
        if f"/{REGION}/" not in signature or "accept-encoding" in signature:
            self._send(403, b"<Error><Code>SignatureDoesNotMatch</Code></Error>")
        elif refusal := self.server.refusals.get(f"{key}?{subresource}", self.server.refusals.get(subresource)):
            status, code = refusal
            if status is not None:
                self._send(status, f"<Error><Code>{code}</Code></Error>".encode())
        elif key and subresource == "tagging" and self.server.tags is not None:
            tags = (
                f"<Tag><Key>{k}</Key><Value>{v}</Value></Tag>" for k, v in self.server.tags.get(key, {}).items()
            )
            self._send(200, f"<Tagging><TagSet>{''.join(tags)}</TagSet></Tagging>".encode())
        elif key:
            self._object(key)
        else:
            self._list(dict(parse_qsl(url.query)))

    do_HEAD = do_GET

    def _list(self, query):
        server, prefix = self.server, query.get("prefix", "")
        names = {key for key in server.objects if key.startswith(prefix)}
        if "delimiter" in query:
            names = {prefix + "".join(key[len(prefix) :].partition("/")[:2]) for key in names}
        names = sorted(name for name in names if name > query.get(server.parameter, ""))
        page = names[: min(server.page_size, int(query.get("max-keys", 1000)))]
        body = "".join(map(self._item, page)) + f"<IsTruncated>{str(page != names).lower()}</IsTruncated>"
        if page != names and server.element:
            body += f"<{server.element}>{page[-1]}</{server.element}>"
        self._send(200, f"<ListBucketResult>{body}</ListBucketResult>".encode())

    def _item(self, name):
        if name.endswith("/"):
            return f"<CommonPrefixes><Prefix>{name}</Prefix></CommonPrefixes>"
        storage_class = self.server.headers.get(name, {}).get("x-amz-storage-class", "STANDARD")
        return (
            f"<Contents><Key>{name}</Key><Size>{len(self.server.objects[name])}</Size>"
            f"<ETag>{hashlib.sha256(self.server.objects[name] + self.server.etag_salt).hexdigest()}</ETag>"
            f"<LastModified>{MODIFIED}</LastModified><StorageClass>{storage_class}</StorageClass></Contents>"
        )

    def _object(self, key):
        body, headers = self.server.objects[key], dict(self.server.headers.get(key, {}))
        if self.command == "GET":
            self.server.downloads.append(key)
            is_cold = headers.get("x-amz-storage-class") in ("GLACIER", "DEEP_ARCHIVE")
            if is_cold and "false" not in headers.get("x-amz-restore", ""):
                self._send(403, b"<Error><Code>InvalidObjectState</Code></Error>")
                return
        accepts_gzip = "gzip" in self.headers.get("Accept-Encoding", "")
        if headers.get("Content-Encoding") == "gzip" and not accepts_gzip:  # Google Cloud Storage
            body, headers["x-goog-stored-content-encoding"] = gzip.decompress(body), headers.pop("Content-Encoding")
        elif "Content-Encoding" not in headers and accepts_gzip:  # a compressing proxy
            body, headers["Content-Encoding"] = gzip.compress(body), "gzip"
        self._send(200, body, headers | {"Last-Modified": "Fri, 02 Jan 2026 03:04:05 GMT"})

    def _send(self, status, body, headers=None):
        self.send_response(status)
        for name, value in {"Content-Length": str(len(body)), **(headers or {})}.items():
            self.send_header(name, value.encode().decode("latin-1"))
        self.end_headers()
        if self.command == "GET":
            self.wfile.write(body)

    def log_message(self, *_):
        pass


@contextmanager
def foreign_bucket(objects, headers=None, page_size=2, element="NextMarker", parameter="marker"):
    """
    Yield a server of ``s3://bucket``. ``environment`` selects it, and ``downloads`` lists the keys that were read.

    It ignores subresources, except those that ``refusals`` maps to a status and a code. ``KEY?SUBRESOURCE``
    selects one object, and the status ``None`` closes the connection. If ``tags`` holds the tags of each key, it
    serves them, but does not count them in a header.

    :param objects: the content of each key.
    :param headers: the headers of each key.
    :param element: the element that names the next page. By default, the server lacks ListObjectsV2.
    :param parameter: the only query parameter that selects a page.
    """
    with ThreadingHTTPServer(("127.0.0.1", 0), _Handler) as server:
        server.objects, server.headers, server.downloads = objects, headers or {}, []
        server.page_size, server.element, server.parameter = page_size, element, parameter
        server.etag_salt, server.refusals, server.tags = b"", {}, None
        server.environment = {
            "AWS_ENDPOINT_URL": f"http://127.0.0.1:{server.server_port}",
            "AWS_ACCESS_KEY_ID": "key",
            "AWS_SECRET_ACCESS_KEY": "secret",
            "AWS_DEFAULT_REGION": REGION,
        }
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()
