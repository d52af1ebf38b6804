"""``callfs healthcheck``."""

import os
import re
import threading
from contextlib import closing
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from callfs.cli.tls import self_signed_pair
from tests.support.daemon import Daemon, callfs


def healthcheck(daemon, *options, fresh=False, **variables):
    environment = {"TMPDIR": str(daemon.folder), **variables}
    done = callfs("healthcheck", "-c", str(daemon.config_path), *options, environment=environment, fresh=fresh)
    return done.returncode, done.stdout + done.stderr


def takes_shortcut(daemon):
    # coverage.py would import some of these modules itself.
    status, output = healthcheck(daemon, fresh=True, PYTHONPROFILEIMPORTTIME="1", COVERAGE_PROCESS_START="")
    assert (status, output[:6]) == (0, "ready\n")
    return not re.search(r"\| +(click|yaml|msgspec|typing|callfs\.c\w+)$", output, re.MULTILINE)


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
        assert takes_shortcut(daemon)
        assert healthcheck(daemon, "--timeout", "1") == (0, "ready\n")
        daemon.stop()
        assert fails(daemon, "timed out", "--timeout", "1")
        daemon.cont()
        daemon.root.rename(tmp_path / "unmounted")
        assert fails(daemon, "not ready: backends: the data directory")


def test_a_repeated_check_notices_changes_to_the_configuration(tmp_path):
    secret = tmp_path / "secret"
    secret.write_text("s" * 40)
    settings = {"auth": {"single_use_link_secret": {"file": "secret"}}}
    with closing(Daemon(tmp_path, settings, secure=True)) as daemon:
        daemon.start()
        for file, text, reason in (
            (secret, "short", "single_use_link_secret"),
            (daemon.config_path, "[", "invalid YAML"),
            (daemon.cert_path, self_signed_pair([daemon.host], 30)[0], "certificate verify failed"),
            (daemon.key_path, None, "key_file"),
        ):
            assert healthcheck(daemon) == (0, "ready\n")
            original = file.read_text()
            file.write_text(text) if text else file.unlink()
            assert fails(daemon, reason)
            file.write_text(original)
        assert healthcheck(daemon) == (0, "ready\n")
        assert healthcheck(daemon, CALLFS_SERVER__WORKERS="many")[0] == 1
        assert healthcheck(daemon, TMPDIR=str(tmp_path / "missing")) == (0, "ready\n")


@pytest.mark.root
def test_another_users_note_is_ignored(tmp_path):
    with closing(Daemon(tmp_path)) as daemon:
        daemon.start()
        assert not takes_shortcut(daemon)
        (note,) = tmp_path.glob("callfs-healthcheck-*")
        os.chown(note, 65534, 65534)
        assert not takes_shortcut(daemon)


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
