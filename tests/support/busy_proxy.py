"""A proxy that makes a real node look overloaded: it leaves bodies unread, and closes with unread data."""

import json
import socket
import ssl
import threading
from contextlib import suppress
from dataclasses import dataclass, field

BUSY = json.dumps({"code": "SERVICE_UNAVAILABLE", "message": "no memory for this transfer", "busy": True}).encode()


def refuse(status=503, body=BUSY, retry_after="0", lingers=False):
    """Return an action that responds without reading the body. It then resets the connection unless it lingers."""

    def action(proxy, connection, head):
        lines = [f"HTTP/1.1 {status} Refused", f"Content-Length: {len(body)}", "Connection: close"]
        lines += [f"Retry-After: {retry_after}"] * (retry_after is not None)
        connection.sendall("\r\n".join([*lines, "\r\n"]).encode() + (b"" if head.startswith(b"HEAD") else body))
        if lingers:
            proxy.closed.wait()

    return action


def reset(proxy, connection, head):
    """Close the connection without a response."""


def hold(until=None):
    """Return an action that neither reads nor responds. The request goes on once the event ``until`` is set."""

    def action(proxy, connection, head):
        (until or proxy.closed).wait()
        if not proxy.closed.is_set():
            proxy.forward(connection, head)

    return action


@dataclass
class Rule:
    """The action for the next ``times`` requests that have a method, and a text in their target."""

    method: str
    text: str
    action: object
    times: float
    seen: list = field(default_factory=list)


class BusyProxy:
    """A proxy that passes on every request that no rule matches. It speaks TLS if the daemon does."""

    def __init__(self, daemon):
        self._daemon, self._lock = daemon, threading.Lock()
        self.rules, self.closed = [], threading.Event()
        self._tls = None
        if daemon.secure:
            self._tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            self._tls.load_cert_chain(daemon.cert_path, daemon.key_path)
        self._listener = socket.create_server(("127.0.0.1", 0), backlog=128)
        self._listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 64 * 1024)
        self.origin = daemon.origin.replace(str(daemon.port), str(self._listener.getsockname()[1]))
        threading.Thread(target=self._accept, daemon=True).start()

    def __enter__(self):
        return self

    def __exit__(self, *error):
        self.closed.set()
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def on(self, method, text, action, times=float("inf")):
        """Add a rule, and return the list of the request lines that it has matched. Any method matches ``""``."""
        rule = Rule(method, text, action, times)
        self.rules.append(rule)
        return rule.seen

    def _accept(self):
        with suppress(OSError):
            while True:
                threading.Thread(target=self._serve, args=(self._listener.accept()[0],), daemon=True).start()

    def _serve(self, connection):
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        with (
            suppress(OSError),
            self._tls.wrap_socket(connection, server_side=True) if self._tls else connection as near,
        ):
            head = b""
            while not head.endswith(b"\r\n\r\n"):
                if not (byte := near.recv(1)):
                    return
                head += byte
            self._action_for(head.partition(b"\r\n")[0].decode())(self, near, head)

    def _action_for(self, line):
        with self._lock:
            for rule in self.rules:
                if line.startswith(rule.method) and rule.text in line and len(rule.seen) < rule.times:
                    rule.seen.append(line)
                    return rule.action
        return BusyProxy.forward

    def forward(self, near, head):
        """Pass on one request and its response."""
        lines = [line for line in head.split(b"\r\n")[:-2] if not line.lower().startswith(b"connection:")]
        lengths = [int(line[15:]) for line in lines if line.lower().startswith(b"content-length:")]
        far = socket.create_connection(("127.0.0.1", self._daemon.port))
        if self._tls:
            trust = ssl.create_default_context(cafile=self._daemon.cert_path)
            trust.check_hostname = False
            far = trust.wrap_socket(far)
        with far:
            far.sendall(b"\r\n".join([*lines, b"Connection: close", b"\r\n"]))
            rest = sum(lengths)
            with suppress(OSError):  # the daemon may have refused the request
                while rest and (data := near.recv(min(rest, 1 << 18))):
                    rest -= len(data)
                    far.sendall(data)
            while data := far.recv(1 << 18):
                near.sendall(data)
