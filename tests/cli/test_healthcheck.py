"""``callfs healthcheck``."""

from __future__ import annotations

import threading
from contextlib import closing
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from tests.support.daemon import Daemon, callfs


def healthcheck(daemon, *options):
    done = callfs("healthcheck", "-c", str(daemon.config_path), *options)
    return done.returncode, done.stdout + done.stderr


def fails(daemon, reason, *options):
    status, output = healthcheck(daemon, *options)
    assert (status, output.count("\n")) == (1, 1), output
    return reason in output


@pytest.mark.parametrize("secure", [False, True])
def test_follows_the_node(tmp_path, secure):
    with closing(Daemon(tmp_path, {"server": {"workers": 1}}, secure=secure)) as daemon:
        assert fails(daemon, "Connection refused")
        daemon.start()
        assert healthcheck(daemon) == (0, "ready\n")
        daemon.stop()
        assert fails(daemon, "timed out", "--timeout", "1")
        daemon.cont()
        daemon.root.rename(tmp_path / "unmounted")
        assert fails(daemon, "not ready: backends: the data directory")


def test_unusable_configuration(tmp_path):
    """Docker reserves status 2, which other commands use for this."""
    daemon = Daemon(tmp_path, {"server": {"listen_addr": f"unix:{tmp_path}/socket"}})
    assert fails(daemon, "has no TCP port")
    daemon.write_config({"server": {"workers": "many"}})
    assert fails(daemon, "server.workers")


@pytest.mark.parametrize("body", [b"<html>", b'{"status": "ready"}', b" " * 1_000_000], ids=len)
def test_another_server(tmp_path, body):
    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            seen.append(self.headers["Authorization"])
            self.send_response(200)
            self.end_headers()
            self.wfile.write(body)

    seen = []
    daemon = Daemon(tmp_path)
    with HTTPServer(daemon.address, Handler) as server:
        threading.Thread(target=server.handle_request, daemon=True).start()
        assert fails(daemon, "no readiness report")
    assert seen == [None]
