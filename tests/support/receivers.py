"""HTTP and SMTP servers on loopback that record notifications, and a daemon that sends them without long waits."""

import email
import email.policy
import json
import ssl
import sys
import threading
from http.server import BaseHTTPRequestHandler
from socketserver import StreamRequestHandler, ThreadingTCPServer

from callfs.cli.tls import self_signed_pair

TOKEN = "s3cret-t0ken"

HURRIED = (
    sys.executable,
    "-c",
    """
from callfs import __main__
from callfs.daemon import health
from callfs.jobs.notifications import notifier, rules
notifier.ROUND_SECONDS = 0.5
rules._CONFIRM_SECONDS = rules._GONE_SECONDS = rules.RESTART_SECONDS = 2
health._STATE_SECONDS = 10  # on a busy machine, a late response would make a second node send
__main__.main()
""",
    "server",
)
"""A launcher for a daemon whose rounds take half a second."""


def new_certificate(path, name="127.0.0.1"):
    """Write a self-signed certificate, and return a server's TLS context for it."""
    for file, text in zip((path, path.with_suffix(".key")), self_signed_pair([name], days=2), strict=True):
        file.write_text(text)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(path, path.with_suffix(".key"))
    return context


class _Server(ThreadingTCPServer):
    daemon_threads = True

    def __init__(self, handler, tls):
        super().__init__(("127.0.0.1", 0), handler)
        if tls is not None:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.address = f"127.0.0.1:{self.server_address[1]}"
        self.messages = []
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()


class _Http(BaseHTTPRequestHandler):
    def do_GET(self):
        self.server.heartbeats.append(self.headers)
        self._respond()

    def do_POST(self):
        self.server.messages.append(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
        self._respond()

    def _respond(self):
        self.server.responding.wait(60)
        echo = f"{self.server.status} {self.path}\r\n\r\n{self.path}"
        self.wfile.write(f"HTTP/1.0 {self.server.answers.get(self.path, echo)}".encode())


class HttpReceiver(_Server):
    """A receiver of JSON messages, with ``title`` and ``message``, and of heartbeats. It echoes the secret path."""

    def __init__(self, tls=None):
        self.heartbeats = []
        self.status = 200
        self.answers = {}  # whole responses, by path
        self.responding = threading.Event()
        self.responding.set()
        super().__init__(_Http, tls)
        self.url = f"json://{self.address}/{TOKEN}"
        self.heartbeat_url = f"http://{self.address}/{TOKEN}"

    def states(self):
        """Return the end of each message's title, such as ``resolved``."""
        return [each["title"].rpartition(": ")[2] for each in self.messages]


class _Smtp(StreamRequestHandler):
    def handle(self):
        self.wfile.write(b"220 ready\r\n")
        for line in self.rfile:
            verb = line[:4].upper()
            if verb == b"DATA":
                self.wfile.write(b"354 go on\r\n")
                data = b"".join(iter(lambda: self.rfile.readline() or b".\r\n", b".\r\n"))
                self.server.messages.append(email.message_from_bytes(data, policy=email.policy.default))
            replies = {b"EHLO": b"250-hello\r\n250 AUTH PLAIN", b"AUTH": self.server.to_login, b"QUIT": b"221 bye"}
            self.wfile.write(replies.get(verb, b"250 ok") + b"\r\n")


class MailReceiver(_Server):
    """A mail server."""

    def __init__(self, tls=None):
        self.to_login = b"235 welcome"
        super().__init__(_Smtp, tls)
        self.url = f"mailto://owner:{TOKEN}@{self.address}?from=callfs@example.org&to=owner@example.org"
