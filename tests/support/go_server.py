"""
A loopback mock of the original CallFS server in Go: no paging, ranges, entity tags or digests.

Like the original, it finds ``+,=:@&$;`` only if they are sent unescaped, and ignores case in a listing's directory.
"""

import json
import re
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import unquote, urlsplit

KEY = "key-of-the-old-server"
MTIME = "2026-12-25T21:11:18Z"


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        target, files = unquote(urlsplit(self.path).path), self.server.files
        route, _, path = target.removeprefix("/v1/").partition("/")
        if self.headers["Authorization"] != f"Bearer {KEY}":
            self._send(401, {"code": "AUTHENTICATION_FAILED", "message": "authentication failed"})
        elif re.search("%(2B|2C|3D|3A|40|26|24|3B)", urlsplit(self.path).path, re.IGNORECASE):
            self._send(404, {"code": "FILE_NOT_FOUND", "message": "not found"})
        elif path in self.server.limited_once:
            self.server.limited_once.remove(path)
            self._send(429, {"code": "RATE_LIMIT_EXCEEDED", "message": "too many requests"})
        elif route == "directories":
            items = [self._item(each) for each in files if each.rpartition("/")[0].lower() == path.lower()]
            listing = {"path": f"/{path}", "type": "directory", "recursive": False, "count": len(items)}
            self._send(200, listing | {"items": items or None})
        elif path in self.server.truncated:
            self._send(200, files[path][:-1], len(files[path]))
            self.close_connection = True
        else:
            self._send(200, files[path])

    def _item(self, path):
        content = self.server.files[path]
        kind, mode = ("directory", "0755") if content is None else ("file", "0644")
        item = {"name": path.rpartition("/")[2], "path": f"/{path}", "type": kind, "size": len(content or "")}
        return item | {"mode": mode, "owner": "api-user-0", "mtime": MTIME} | self.server.attributes.get(path, {})

    def _send(self, status, body, length=None):
        is_content = isinstance(body, bytes)
        data = body if is_content else json.dumps(body).encode()
        self.send_response(status)
        self.send_header("Content-Type", "application/octet-stream" if is_content else "application/json")
        self.send_header("Content-Length", str(length or len(data)))
        self.end_headers()
        self.wfile.write(data)

    def log_message(self, *_):
        pass


@contextmanager
def go_server(files, attributes=None):
    """
    Yield a running server, whose address is ``url``.

    :param files: the content of each file, or ``None`` for a directory, by path without the leading slash.
    :param attributes: changes to the listed fields, by path.
    """
    with ThreadingHTTPServer(("127.0.0.1", 0), _Handler) as server:
        server.files, server.attributes, server.truncated, server.limited_once = files, attributes or {}, (), []
        server.url = f"http://127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()
