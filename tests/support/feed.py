"""Reads the change feed over HTTP, and receives webhooks on a loopback port."""

import json
import sys
import threading
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import quote, urlencode

from standardwebhooks import Webhook
from twisted.internet.defer import Deferred, fail

from tests.support.http import AWKWARD_HEADERS
from tests.support.waiting import eventually

LOOPBACK = {"webhooks": {"allowed_networks": ["127.0.0.1"]}}
"""The settings that let a daemon reach a :class:`Receiver`."""
SHORT_FEED = (
    sys.executable,
    "-c",
    "from callfs.jobs import feed_trimming; feed_trimming.MAX_AGE_SECONDS = 0; from callfs.cli import main; main()",
    "server",
)
"""The launcher of a daemon whose feed keeps one entry."""


def changes_target(path, **query):
    return f"/v1/changes{quote(path)}?{urlencode(query)}"


def page(client, path, **query):
    """Return one page of the feed."""
    answer = client.request("GET", changes_target(path, **query))
    assert answer.status == 200, answer.body
    return answer.json()


class Reader:
    """A reader of the feed that starts at the present."""

    def __init__(self, client, path):
        self._client, self._path = client, path
        self.cursor = page(client, path)["cursor"]

    def changes(self, **query):
        """Return all changes since the last call."""
        found = []
        while True:
            read = page(self._client, self._path, cursor=self.cursor, **query)
            found += read["changes"]
            self.cursor = read["cursor"]
            if not read["more"]:
                return found

    def lines(self, base):
        """Return all changes since the last call as text, with paths relative to ``base``."""
        return [
            " ".join(each[name].removeprefix(base) for name in ("kind", "old_path", "path") if name in each).strip()
            for each in self.changes()
        ]


class CountingStore:
    """
    A metadata store that counts its calls, and can fail or delay them.

    :ivar error: if set, every query and command fails with it.
    """

    def __init__(self, inner):
        self._inner = inner
        self._held = {}
        self.calls = Counter()
        self.error = None

    def hold_next_result(self, name="records"):
        """Withhold the result of the next call of a method until the returned Deferred fires."""
        self._held[name] = Deferred()
        return self._held[name]

    def __getattr__(self, name):
        if name not in ("records", "apply", "get_chain", "get_by_id"):
            return getattr(self._inner, name)

        def call(*args, **kwargs):
            self.calls[name] += 1
            result = fail(self.error) if self.error else getattr(self._inner, name)(*args, **kwargs)
            gate = self._held.pop(name, None)
            return result if gate is None else result.addCallback(lambda value: gate.addCallback(lambda _: value))

        return call


@dataclass(frozen=True)
class Received:
    """A request to a receiver, and the status of its response."""

    target: str
    headers: dict
    body: bytes
    status: int | None

    @property
    def id(self):
        return self.headers["webhook-id"]

    @property
    def summary(self):
        message = json.loads(self.body)
        return f"{message['type']} {message['data']['path']}"

    def verified(self, secret):
        """Return the message if the reference library accepts its signature."""
        return Webhook(secret).verify(self.body, self.headers)


class Receiver:
    """
    A webhook receiver.

    :ivar status: the status of its responses. With ``None`` it holds each request until it is closed.
    :ivar endless: whether its responses have a body that never ends.
    """

    def __init__(self, tls=None):
        self.status = 204
        self.endless = False
        self.headers = dict(AWKWARD_HEADERS)
        self.requests = []
        self._closed = threading.Event()
        receiver = self

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self):
                body, status = self.rfile.read(int(self.headers.get("Content-Length", 0))), receiver.status
                headers = {name.lower(): value for name, value in self.headers.items()}
                receiver.requests.append(Received(self.path, headers, body, status))
                if status is None:
                    receiver._closed.wait()
                    return
                with suppress(OSError):
                    self.send_response(status)
                    self.send_header("Location", "/redirected")
                    for name, value in receiver.headers.items():
                        self.send_header(name, value)
                    self.end_headers()
                    while receiver.endless and not receiver._closed.is_set():
                        self.wfile.write(bytes(4096))

            do_GET = do_POST

            def log_message(self, *_):
                pass

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        if tls is not None:
            self._server.socket = tls.wrap_socket(self._server.socket, server_side=True)
        self.port = self._server.server_port
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self.port}/hook"
        threading.Thread(target=self._server.serve_forever, args=(0.02,), daemon=True).start()

    def accepted(self):
        """Return the summaries of the accepted messages."""
        return [each.summary for each in self.requests if each.status == 204]

    def wait_for(self, summary, within_seconds=10):
        """Wait until a message has been accepted."""
        eventually(lambda: summary in self.accepted(), within_seconds=within_seconds, what=summary)

    def close(self):
        self._closed.set()
        self._server.shutdown()
        self._server.server_close()
