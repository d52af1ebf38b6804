"""Both supported versions of restic, repositories that are cheap to open, and a provider that can misbehave."""

import base64
import hashlib
import json
import os
import shutil
import sys
import threading
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.poly1305 import Poly1305


def use_restic(monkeypatch, version):
    """Put ``debian``'s or the ``current`` restic on the ``PATH``."""
    assert shutil.which("restic"), "restic is missing: install it with 'apt install restic'"
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    if version == "current":
        path = Path(os.environ.get("CALLFS_TEST_RESTIC") or Path(sys.prefix, "restic/bin/restic"))
        assert path.exists(), f"a current restic is missing: install it with 'etc/dev/require-restic {sys.prefix}'"
        monkeypatch.setenv("PATH", f"{path.parent}:{os.environ['PATH']}")


def create_repository(directory, password):
    """Do what ``restic init`` does, but with a key whose derivation does not take half a second in each command."""
    master, salt = os.urandom(64), os.urandom(64)
    for name in ("data", "index", "keys", "locks", "snapshots"):
        (directory / name).mkdir(parents=True)
    keys = {"encrypt": _text(master[:32]), "mac": {"k": _text(master[32:48]), "r": _text(master[48:])}}
    sealed = _seal(hashlib.scrypt(password.encode(), salt=salt, n=128, r=1, p=1), keys)
    key = json.dumps(
        {"kdf": "scrypt", "N": 128, "r": 1, "p": 1, "salt": _text(salt), "data": _text(sealed)}
    ).encode()
    (directory / "keys" / hashlib.sha256(key).hexdigest()).write_bytes(key)
    config = {"version": 2, "id": os.urandom(32).hex(), "chunker_polynomial": "3da3358b4dc173"}
    (directory / "config").write_bytes(_seal(master, config))
    return directory


def _text(data):
    return base64.b64encode(data).decode()


def _seal(key, value):
    nonce = os.urandom(16)

    def encrypt(secret, data):
        return Cipher(algorithms.AES(secret), modes.CTR(nonce)).encryptor().update(data)

    text = encrypt(key[:32], json.dumps(value).encode())
    return nonce + text + Poly1305.generate_tag(key[48:] + encrypt(key[32:48], bytes(16)), text)


class Provider(ThreadingHTTPServer):
    """
    Serves a directory with restic's REST protocol, on loopback.

    :ivar refuses: receives the method, the kind of file and the size of the response, and returns true for a 403.
    :ivar sent: the bytes of packs that have been downloaded.
    """

    def __init__(self, directory):
        super().__init__(("127.0.0.1", 0), _Handler)
        self.directory, self.sent, self.counting = directory, 0, threading.Lock()
        self.refuses = lambda *_: False
        self.address = f"rest:http://127.0.0.1:{self.server_port}/"
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def close(self):
        self.shutdown()
        self.server_close()


class _Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        kind, _, name = self.path[1:].partition("/")
        path = self.server.directory / kind / (name[:2] if kind == "data" else "") / name
        received, status, body = self.rfile.read(int(self.headers.get("Content-Length", 0))), 200, b""
        if path.is_dir():
            files = [{"name": each.name, "size": each.stat().st_size} for each in path.rglob("?" * 64)]
            body = json.dumps(files).encode()
        elif self.command != "POST" and not path.exists():
            status = 404
        elif self.command in ("GET", "HEAD"):
            first, _, last = self.headers.get("Range", "bytes=0-")[6:].partition("-")
            body = path.read_bytes()[int(first) : int(last) + 1 if last else None]
        if self.server.refuses(self.command, kind, len(body)):
            status, body = 403, b""
        elif self.command == "POST":
            path.parent.mkdir(exist_ok=True)
            path.write_bytes(received)
        elif self.command == "DELETE":
            path.unlink(missing_ok=True)
        elif (self.command, kind) == ("GET", "data"):
            with self.server.counting:
                self.server.sent += len(body)
        with suppress(ConnectionError):
            self.send_response(status)
            self.send_header("Content-Type", "application/vnd.x.restic.rest.v2")
            self.send_header("Content-Length", len(body))
            self.end_headers()
            self.wfile.write(b"" if self.command == "HEAD" else body)

    do_HEAD = do_POST = do_DELETE = do_GET

    def log_message(self, *_):
        pass
