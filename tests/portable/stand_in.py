"""
An in-memory stand-in for the server, for systems on which CallFS cannot run.

It prints its URL, and runs until standard input ends. It has only the files and listings of the REST API, and
accepts every name. ``test_systems.py`` runs the same checks against it and against the real server.
"""

import base64
import hashlib
import json
import sys
import threading
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer
from urllib.parse import parse_qs, quote, unquote

ENTRIES = {}
"""The fields of each entry by its path. The root's path is empty."""
LOCK = threading.Lock()
SETTINGS = {"others_may_create": {"value": True, "source": "/"}}
POLICY = {
    **dict.fromkeys(("path", "storage", "warnings", "quota", "history", "history_warnings"), ""),
    "effective": {"storage": {}, "history": {}, "quotas": [], "held": None, **SETTINGS},
}


def add(path, content=None, is_private=False, mtime=None):
    """Store a file, or without content a directory, and create its ancestors."""
    if path and path.rpartition("/")[0] not in ENTRIES:
        add(path.rpartition("/")[0])
    is_file = content is not None
    ENTRIES[path] = {
        **dict.fromkeys(("content_type", "backend", "instance_id")),
        "path": path,
        "type": "file" if is_file else "directory",
        "size": len(content or b""),
        "mode": f"{(0o644 if is_file else 0o755) & (0o700 if is_private else 0o777):04o}",
        "owner": "user",
        "mtime": mtime or datetime.now(UTC).isoformat(),
        "sha256": (digest := hashlib.sha256(content or b"").hexdigest()),
        "etag": f'"{digest}"',
        "content": content or b"",
    }


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def log_message(self, *_):
        pass

    def handle_request(self):
        target, _, query = self.path.partition("?")
        route, slash, path = unquote(target).removeprefix("/v1/").partition("/")
        body = self.read_body()
        with LOCK:
            status, headers, content = self.answer(route, (slash + path).rstrip("/"), parse_qs(query), body)
        content = content if isinstance(content, bytes) else json.dumps(content).encode()
        self.send_response(status)
        for name, value in {**headers, "Content-Length": len(content)}.items():
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(content)

    do_GET = do_HEAD = do_PUT = do_POST = do_PATCH = handle_request

    def handle(self):
        try:
            super().handle()
        except ConnectionError:  # the client has abandoned a download
            return

    def read_body(self):
        if "Transfer-Encoding" not in self.headers:
            return self.rfile.read(int(self.headers.get("Content-Length", 0)))
        chunks = []
        while not chunks or chunks[-1]:
            chunks.append(self.rfile.read(int(self.rfile.readline(), 16) + 2)[:-2])
        return b"".join(chunks)

    def answer(self, route, path, query, body):
        """Return the status, the headers and the body of the response."""
        if route == "policy":
            return 200, {}, POLICY
        if route not in ("files", "directories"):
            return 404, {}, {"code": "NOT_FOUND", "message": "the stand-in lacks this route"}
        if self.command in ("PUT", "POST"):
            return self.write(path, body if self.command == "PUT" else None)
        if path not in ENTRIES:
            return 404, {}, {"code": "FILE_NOT_FOUND", "message": f"{path} does not exist"}
        if route == "directories":
            below = [each for each in sorted(ENTRIES) if each.startswith(f"{path}/")]
            found = [each for each in below if "recursive" in query or "/" not in each[len(path) + 1 :]]
            return 200, {}, {"items": [ENTRIES[each] | {"content": None} for each in found]}
        if self.command == "PATCH":
            ENTRIES[path] |= json.loads(body)
        start = int(self.headers.get("Range", "bytes=0-").removeprefix("bytes=").partition("-")[0])
        return 206 if start else 200, describe(ENTRIES[path]), ENTRIES[path]["content"][start:]

    def write(self, path, content):
        is_new = path not in ENTRIES
        is_private = (
            self.headers["X-CallFS-Readers"] in ("private", "local") or "X-CallFS-Create-Mode" in self.headers
        )
        if is_new or content is not None:
            add(path, content, is_private, self.headers["X-CallFS-Set-MTime"])
        return 201 if is_new else 200, describe(ENTRIES[path]) | {"Location": f"/v1/files{quote(path)}"}, b""


def describe(entry):
    digest = base64.b64encode(bytes.fromhex(entry["sha256"])).decode()
    headers = {f"X-CallFS-{name}": entry[name] for name in ("type", "size", "mode", "owner", "mtime")}
    return headers | {"ETag": entry["etag"], "Repr-Digest": f"sha-256=:{digest}:"}


class Server(ThreadingTCPServer):
    daemon_threads = True
    request_queue_size = 64


if __name__ == "__main__":
    add("")
    with Server(("127.0.0.1", 0), Handler) as server:
        sys.stdout.write(f"http://127.0.0.1:{server.server_address[1]}\n")
        sys.stdout.flush()
        threading.Thread(target=server.serve_forever, daemon=True).start()
        sys.stdin.read()
