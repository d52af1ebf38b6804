"""The explanation of an order that a CA refuses."""

import threading
import time
from dataclasses import replace
from email.utils import formatdate
from functools import partial
from http.server import HTTPServer, SimpleHTTPRequestHandler

import pytest
from acme.client import ClientV2

from callfs.config.schema import ServerConfig
from callfs.daemon.tls.acme_order import order
from callfs.daemon.tls.acme_renewal import new_key
from callfs.jobs.health.acme import OrderFailed
from tests.support.pebble import DOMAIN, HOST, RATE_LIMITED, Pebble, refusing_ca

pytestmark = pytest.mark.tools


@pytest.fixture
def pebble(tmp_path):
    return Pebble(tmp_path)


def refusal(pebble, account_key=None, **changes):
    server = ServerConfig(
        acme_domains=(DOMAIN,), acme_directory_url=pebble.directory_url, acme_ca_file=pebble.ca_file
    )
    with pytest.raises(OrderFailed) as caught:
        order(replace(server, **changes), account_key or new_key(), new_key(), {})
    return caught.value


@pytest.mark.parametrize(
    ("status", "body", "retry_after", "reason", "text", "seconds"),
    [
        (429, RATE_LIMITED, "99999999999", "rate_limit", "too many certificates", 7 * 86400),
        (429, RATE_LIMITED, "soon", "rate_limit", "too many certificates", 0),
        (503, b"<html>maintenance</html>", "600", "ca_unreachable", "status 503", 600),
        (200, b"<html>welcome</html>", "600", "other", "check server.acme_directory_url", 0),
        (200, b"{}", "", "other", "check server.acme_directory_url", 0),
        (200, b"[]", "", "other", "check server.acme_directory_url", 0),
    ],
)
def test_response(pebble, status, body, retry_after, reason, text, seconds):
    with refusing_ca(pebble, status, body, {"Retry-After": retry_after}):
        error = refusal(pebble)
    assert (error.reason, error.retry_after_seconds) == (reason, seconds)
    assert text in str(error)


def test_retry_after_a_date(pebble):
    with refusing_ca(pebble, 429, RATE_LIMITED, {"Retry-After": formatdate(time.time() + 7200, usegmt=True)}):
        assert round(refusal(pebble).retry_after_seconds / 3600) == 2


def test_the_ca_is_verified(pebble):
    with refusing_ca(pebble, 429, RATE_LIMITED, {}):
        error = refusal(pebble, acme_ca_file=None)
        assert (error.reason, "certificate verify failed" in str(error)) == ("ca_unreachable", True)
        assert "server.acme_ca_file is unusable" in str(refusal(pebble, acme_ca_file=pebble.folder / "pebble.key"))


def test_another_server_on_port_80(pebble):
    handler = partial(SimpleHTTPRequestHandler, directory=pebble.folder)
    with pebble, HTTPServer((HOST, pebble.challenge_port), handler) as other:
        threading.Thread(target=other.serve_forever, args=(0.01,), daemon=True).start()
        try:
            error = refusal(pebble)
        finally:
            other.shutdown()
    assert (error.reason, "404" in str(error)) == ("wrong_server", True)


def test_outage_while_finding_an_existing_account(pebble, monkeypatch):
    account_key, query = new_key(), ClientV2.query_registration

    def query_during_outage(*arguments):
        pebble.stop()
        return query(*arguments)

    monkeypatch.setattr(ClientV2, "query_registration", query_during_outage)
    with pebble:
        assert refusal(pebble, account_key).reason == "connection"
        error = refusal(pebble, account_key)
    assert (error.reason, "onnection" in str(error)) == ("ca_unreachable", True)
