"""Automatic HTTPS: a real daemon with workers, and Pebble as its CA."""

import json
import os
import re
import shutil
import signal
import socket
import ssl
import stat
import sys
import time
from contextlib import closing
from datetime import datetime

import pytest
from cryptography import x509

from callfs.cli.tls import self_signed_pair
from tests.acceptance.test_systemd import LISTENING, UNITS
from tests.cli.servers import played
from tests.support.advice import follows_advice
from tests.support.daemon import callfs, callfs_begun
from tests.support.http import Client, Trust
from tests.support.http3 import HTTP3Wire
from tests.support.pebble import DOMAIN, RATE_LIMITED, Pebble, refusing_ca
from tests.support.ports import free_port
from tests.support.waiting import eventually

pytestmark = pytest.mark.tools
CONTENT = os.urandom(1 << 20) * 16
HSTS = "Strict-Transport-Security"
WORKERS = 2


class Named(Trust):
    """A context that verifies the certificate for :data:`DOMAIN`, whichever address the client connects to."""

    def wrap_socket(self, sock, server_hostname=None):
        return super().wrap_socket(sock, server_hostname=DOMAIN)


@pytest.fixture
def pebble(tmp_path):
    """A CA that has not been started."""
    pebble = Pebble(tmp_path / "pebble")
    yield pebble
    pebble.stop()


@pytest.fixture
def node(start_daemon, pebble):
    """A daemon that has not been started. Its clients accept any certificate."""
    daemon = start_daemon({"server": {**pebble.settings(), "workers": 1}}, start=False)
    # A command that wrongly contacts this URL must not look it up in the real DNS.
    daemon.write_config({"instance_discovery": {"advertise_url": f"https://{daemon.host}:{daemon.port}"}})
    daemon.trust = ssl._create_unverified_context
    return daemon


@pytest.fixture
def _workers(node):
    node.write_config({"server": {"workers": WORKERS}})


with_workers = pytest.mark.usefixtures("_workers")


def finding(node):
    with closing(node.client("carol")) as client:
        findings = client.request("GET", "/v1/status").json()["findings"]
    (found,) = [each for each in findings if each["subject_kind"] == "acme"]
    return found


def wait_for(node, state):
    """Wait until the finding has a state and no order is in progress, and return the finding."""

    def reached():
        found = finding(node)
        return found if found["details"]["state"] == state and found["details"]["next_attempt_at"] else None

    return eventually(reached, within_seconds=60, what=f"the state {state}", is_costly=True)


def presented(node, trust, name=DOMAIN):
    """Return the certificate that all workers present, or ``None`` if they differ."""
    connections = [
        trust.wrap_socket(socket.create_connection(node.address, 10), server_hostname=name)
        for _ in range(2 * WORKERS)
    ]
    found = {each.getpeercert(binary_form=True) for each in connections}
    for each in connections:
        each.close()
    return x509.load_der_x509_certificate(found.pop()) if len(found) == 1 else None


def command(node, *arguments):
    return callfs(*arguments, "-c", str(node.config_path), environment={"TMPDIR": str(node.folder)})


def assert_local_commands_work(node, user):
    # The second health check takes the shortcut.
    for arguments in (["healthcheck"], ["healthcheck"], ["user", "add", user], ["backup", str(node.folder / user)]):
        done = command(node, *arguments)
        assert done.returncode == 0, done.stdout + done.stderr
    assert json.loads(command(node, "status", "--json").stdout)["nodes"]


def metrics(node):
    with closing(Client((node.host, node.metrics_port), None)) as client:
        return client.request("GET", "/metrics").body.decode()


def seconds(text):
    return datetime.fromisoformat(text).timestamp()


@with_workers
def test_first_certificate(node, pebble):
    pebble.start()
    quic = {"enable_quic": True, "quic_listen_addr": f"{node.host}:{node.port}"}
    node.write_config(
        {"server": {**pebble.settings(DOMAIN, "www.example.org"), "acme_email": "a@example.org", **quic}}
    )
    node.start()
    found = wait_for(node, "valid")
    assert (found["severity"], found["alarm"]) == ("info", None)
    certificate = presented(node, pebble.trust(), "www.example.org")
    assert seconds(found["details"]["expires_at"]) == certificate.not_valid_after_utc.timestamp()
    renews_in_days = (seconds(found["details"]["next_attempt_at"]) - time.time()) / 86400
    assert round(renews_in_days) == 60
    for version in (1, 2):
        with closing(node.client(tls=Named(str(pebble.root_file)), version=version)) as client:
            assert client.request("GET", "/health")[HSTS] == "max-age=31536000"
    with closing(HTTP3Wire(node.address, Trust(str(pebble.root_file)), server_name=DOMAIN)) as wire:
        assert wire.request("GET", "/health", {}, None).status == 200
    directory = node.root / ".acme"
    assert {stat.S_IMODE(each.stat().st_mode) for each in (directory, *directory.iterdir())} == {0o700, 0o600}

    node.client().stored("/f", b"content")
    assert_local_commands_work(node, "dave")
    assert not list((node.folder / "dave").rglob("*.pem"))
    assert "foreign" not in command(node, "status").stdout
    node.kill()
    assert node.fsck().returncode == 0
    assert "is renewed automatically" in command(node, "status").stdout

    node.start()
    assert wait_for(node, "valid")["details"] == found["details"]
    assert (presented(node, pebble.trust()), pebble.orders()) == (certificate, 1)

    node.write_config({"server": {**pebble.settings("new.example.org"), "acme_email": "b@example.org"}})
    node.restart()
    wait_for(node, "valid")
    assert presented(node, pebble.trust(), "new.example.org") != certificate
    assert "There are now 2 accounts" not in pebble.log()


@with_workers
def test_renewal_and_outage(node, pebble):
    pebble.lifetime_seconds = 15
    pebble.start()
    node.start()
    wait_for(node, "valid")
    client = node.client(tls=Named(str(pebble.root_file)))
    client.stored("/f", CONTENT)
    with client.connect(receive_buffer_bytes=4096) as download:
        download.send_request("GET", "/v1/files/f", client.authorization())
        head = download.read_head()
        first = x509.load_der_x509_certificate(download.socket.getpeercert(binary_form=True))
        anyone = node.trust()
        eventually(
            lambda: presented(node, anyone) not in (None, first),
            within_seconds=60,
            what="a renewal",
            is_costly=True,
        )
        assert download.read_body(head) == CONTENT
    assert "certificate_expires" not in node.log_text()
    assert "callfs_server_certificate_expiry" not in metrics(node)

    pebble.stop()
    found = wait_for(node, "failed")
    assert (found["details"]["reason"], found["alarm"]) == ("ca_unreachable", "certificate")
    assert 'callfs_alarm{name="certificate",severity="warning"} 1.0' in metrics(node)
    assert "callfs_acme_failing 1.0" in metrics(node)
    assert presented(node, anyone).issuer == first.issuer
    eventually(
        lambda: "certificate expired at" in finding(node)["text"],
        within_seconds=30,
        what="the expiry",
        is_costly=True,
    )
    assert_local_commands_work(node, "dave")

    pebble.lifetime_seconds = 86400
    pebble.start()
    assert wait_for(node, "valid")["alarm"] is None
    assert presented(node, pebble.trust())
    assert "callfs_acme_failing 0.0" in metrics(node)
    assert 'callfs_alarm{name="certificate",severity="warning"} 1.0' not in metrics(node)


@with_workers
def test_name_does_not_resolve(node, pebble):
    pebble.start().set_resolves(DOMAIN, False)
    assert "not running" in command(node, "status").stdout
    node.start()
    found = wait_for(node, "failed")
    assert found["details"]["reason"] == "dns", found
    assert "the name does not resolve" in found["text"]
    assert "temporary self-signed certificate" in found["text"]
    assert node.health().get(HSTS) is None

    def delay_seconds():
        details = finding(node)["details"]
        return round(seconds(details["next_attempt_at"]) - seconds(details["failed_at"]))

    assert delay_seconds() == 120
    node.restart()
    assert (wait_for(node, "failed"), pebble.orders()) == (found, 1)
    node.signal(signal.SIGHUP)
    eventually(lambda: wait_for(node, "failed") != found, what="another attempt")
    assert delay_seconds() == 240
    assert_local_commands_work(node, "dave")
    assert "the name does not resolve" in command(node, "doctor").stdout

    pebble.set_resolves(DOMAIN, True)
    node.signal(signal.SIGHUP)
    wait_for(node, "valid")
    assert presented(node, pebble.trust())
    assert node.health()[HSTS]


@follows_advice("callfs.jobs.health.acme", "free the port")
def test_challenge_port(node, pebble):
    """The port is taken, then the CA's requests reach nobody, and then the settings are correct."""
    pebble.start()
    port = free_port()
    node.write_config({"server": {"acme_listen_addr": f"{node.host}:{port}"}})
    with socket.create_server((node.host, port)):
        node.start()
        found = wait_for(node, "failed")
        assert (found["details"]["reason"], pebble.orders()) == ("listen", 0)
        assert "Address already in use" in found["text"]
    node.signal(signal.SIGHUP)
    eventually(
        lambda: finding(node)["details"]["reason"] == "connection",
        within_seconds=60,
        what="an order",
        is_costly=True,
    )
    assert "the CA cannot reach port 80" in finding(node)["text"]
    node.write_config({"server": pebble.settings()})
    node.restart()
    wait_for(node, "valid")


def test_silent_ca(node, pebble):
    """The node serves and redirects while it waits, stops without waiting, and counts the interrupted order."""
    with socket.create_server((node.host, pebble.port)) as silent:
        silent.settimeout(60)
        node.start()
        with silent.accept()[0]:
            found = finding(node)
            assert (found["details"]["state"], found["details"]["next_attempt_at"]) == ("pending", None)
            assert (found["severity"], found["alarm"]) == ("warning", None)
            with closing(Client((node.host, pebble.challenge_port), node.keys["alice"])) as plain:
                for target in ("/v1/files/a%20b?x=1", "//other.example.org/"):
                    answer = plain.request("GET", target, headers={"Host": "other.example.org"})
                    assert (answer.status, answer["Location"]) == (308, f"https://{DOMAIN}:{node.port}{target}")
                assert plain.request("GET", "/.well-known/acme-challenge/unknown").status == 404
            assert node.terminate() == 0
        assert "stop_cut" not in node.log_text()
        node.start()
        assert seconds(wait_for(node, "pending")["details"]["next_attempt_at"]) > time.time()


def test_damaged_files_and_another_ca(node, pebble, tmp_path):
    pebble.start()
    node.wrapper = (sys.executable, "-m", "tests.support.unit_sandbox", str(UNITS / "callfs.service"))
    node.start()
    wait_for(node, "valid")
    node.wrapper = ()
    node.terminate()
    for path in (node.root / ".acme").iterdir():
        path.write_bytes(path.read_bytes()[:40])
    node.start()
    wait_for(node, "valid")
    assert presented(node, pebble.trust())
    with Pebble(tmp_path / "other", challenge_port=pebble.challenge_port) as other:
        node.write_config({"server": other.settings()})
        node.restart()
        wait_for(node, "valid")
        assert presented(node, other.trust())


def test_local_commands_verify_the_node(node):
    node.start()
    assert command(node, "healthcheck").returncode == 0
    (node.root / ".acme/local.pem").write_text(self_signed_pair([DOMAIN], 1)[0])
    for name in ("healthcheck", "status"):
        done = command(node, name)
        assert done.returncode == 1
        assert re.search("certificate verify failed|certificate is not trusted", done.stdout + done.stderr)


def test_the_advertised_host_gets_no_secret(node):
    with played(lambda _: {}) as other:
        node.write_config({"instance_discovery": {"advertise_url": other.url}})
        node.start()
        assert f"ok      node node-1 at {other.url}" in command(node, "doctor").stdout
        node.kill()
        node.write_config({"backend": {"localfs_root_path": str(node.folder / "new")}})
        (node.folder / "new").mkdir()
        done = node.fsck("--adopt-root")
        assert (done.returncode, "stop that one first and wait a minute" in done.stderr) == (1, True), done.stderr
        assert other.asked == []


def test_backup_export_and_restore(node, pebble):
    pebble.start()
    node.start()
    wait_for(node, "valid")
    certificate = presented(node, pebble.trust())
    node.client().stored("/f", CONTENT[:100_000])
    backup, exported = node.folder / "backup", node.folder / "exported"
    assert command(node, "backup", str(backup)).returncode == 0
    node.terminate()
    assert command(node, "export", str(exported)).returncode == 0
    assert {each.name: each.read_bytes() for each in exported.iterdir()} == {"f": CONTENT[:100_000]}
    with callfs_begun("fsck", "--serve-disk", "-c", str(node.config_path)):
        eventually(node.health, what="the disk's server")
        assert presented(node, pebble.trust()) == certificate

    for keeps_certificate in (True, False):
        lost = node.root.rename(node.folder / "lost")
        node.root.mkdir()
        if keeps_certificate:
            (lost / ".acme").rename(node.root / ".acme")
        shutil.rmtree(lost)
        for path in node.folder.glob(f"{node.database.name}*"):
            path.unlink()
        done = command(node, "restore", str(backup))
        assert done.returncode == 0, done.stdout + done.stderr
        node.start()
        wait_for(node, "valid")
        assert (presented(node, pebble.trust()) == certificate) == keeps_certificate
        assert node.client().content("/f") == CONTENT[:100_000]
        node.terminate()


@pytest.mark.parametrize("key", ["listen_addr", "acme_listen_addr"])
@with_workers
def test_socket_from_systemd(node, pebble, key):
    pebble.start()
    node.write_config({"server": {key: "systemd:domain=INET:name=callfs.socket"}})
    port = node.port if key == "listen_addr" else pebble.challenge_port
    node.wrapper = (sys.executable, "-c", LISTENING, node.host, str(port))
    node.start()
    wait_for(node, "valid")
    assert presented(node, pebble.trust())


def test_cluster_init_keeps_automatic_https(node):
    address = ("--address", f"{node.host}:{free_port()}", "--raft-port", str(free_port()))
    done = command(node, "cluster", "init", *address, "--no-start")
    assert done.returncode == 0, done.stderr
    assert "acme_domains" in node.config_path.read_text()
    assert command(node, "config", "validate").returncode == 0


def test_rate_limit(node, pebble):
    with refusing_ca(pebble, 429, RATE_LIMITED, {"Retry-After": "7200"}):
        node.start()
        found = wait_for(node, "failed")
    details = found["details"]
    assert (details["reason"], found["next_step"]) == ("rate_limit", "wait for the next attempt")
    assert round(seconds(details["next_attempt_at"]) - seconds(details["failed_at"])) == 7200
    assert "too many certificates" in found["text"]


def test_no_order_that_could_not_be_stored(node, pebble):
    pebble.start()
    (node.root / ".acme/attempts.json.new").mkdir(parents=True)
    node.start()
    assert "attempts.json.new" in wait_for(node, "failed")["text"]
    assert pebble.orders() == 0


def test_off(start_daemon, pebble):
    pebble.start()
    before = pebble.log()
    daemon = start_daemon({"server": {**pebble.settings(), "acme_domains": []}})
    daemon.signal(signal.SIGHUP)
    eventually(lambda: '"reloaded"' in daemon.log_text(), what="the reload")
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection((daemon.host, pebble.challenge_port))
    assert daemon.terminate() == 0
    assert (pebble.log(), (daemon.root / ".acme").exists()) == (before, False)


def test_a_trial_orders_no_certificate(node, pebble):
    pebble.start()
    node.write_config({"server": {"trial": True}})
    assert "neither orders nor renews" in finding(node.start())["text"]
    with pytest.raises(ConnectionRefusedError):  # the job opens this port before it contacts the CA
        socket.create_connection((node.host, pebble.challenge_port))
