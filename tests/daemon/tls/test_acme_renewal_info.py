"""Renewal information (RFC 9773), with a small CA on loopback. Debian's Pebble is older than that standard."""

import json
import threading
import time
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler, HTTPServer
from types import SimpleNamespace

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key
from josepy import b64decode
from prometheus_client import CollectorRegistry
from twisted.internet.defer import succeed
from twisted.internet.task import Clock

from callfs.config.schema import BackendConfig, Config, ServerConfig
from callfs.daemon.tls import acme_order, acme_renewal
from callfs.jobs.health.acme import OrderFailed, Reason, check_acme
from callfs.runtime.threads import SynchronousRunner
from tests.support.advice import follows_advice
from tests.support.disk_calls import DiskCalls

HOUR, DAY = 3600, 86400
AUTHORITY = bytes.fromhex("69885B6B87464041E1B37B847BA0AE2CDE01C8D4")
FIRST_ID = "aYhba4dGQEHhs3uEe6CuLN4ByNQ.AIdlQyE"


def date(seconds):
    return datetime.fromtimestamp(seconds, UTC)


class Handler(BaseHTTPRequestHandler):
    def respond(self, status, body, **headers):
        self.send_response(status)
        for name, value in {"Replay-Nonce": "bm9uY2U", **headers}.items():
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(json.dumps(body).encode())

    def do_HEAD(self):
        self.respond(200, None)

    def do_GET(self):
        ca = self.server
        if self.path == "/dir":
            self.respond(200, {name: f"{ca.url}/{name}" for name in ca.resources})
        else:
            ca.asked.append(self.path.removeprefix("/renewalInfo/"))
            self.respond(ca.status, ca.info, **{"Retry-After": ca.retry_after})

    def do_POST(self):
        ca = self.server
        payload = json.loads(b64decode(json.loads(self.rfile.read(int(self.headers["Content-Length"])))["payload"]))
        if self.path == "/newOrder":
            ca.orders.append(payload.get("replaces"))
            if ca.refusal and "replaces" in payload:
                return self.respond(ca.refusal[0], {"type": f"urn:ietf:params:acme:error:{ca.refusal[1]}"})
        return self.respond(201, {"authorizations": []}, Location=ca.url)


class Authority(HTTPServer):
    """A CA with one node as its client. It skips the steps between an order and its certificate."""

    def __init__(self, directory):
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.resources = ["newNonce", "newAccount", "newOrder", "renewalInfo"]
        self.asked, self.orders = [], []
        self.status, self.info, self.retry_after, self.refusal = 200, {}, "", None
        self.began = self.now = int(time.time())
        server = ServerConfig(acme_domains=("files.example.org",), acme_directory_url=f"{self.url}/dir")
        self.config = Config(server=server, backend=BackendConfig(localfs_root_path=directory))
        self.config.acme_path.mkdir()

    def issue(self, order, _deadline):
        name, key = x509.Name.from_rfc4514_string("CN=test"), x509.load_pem_x509_csr(order.csr_pem).public_key()
        serial = 0x87654320 + len(self.orders)
        builder = x509.CertificateBuilder(name, name, key, serial, date(self.now), date(self.now + 90 * DAY))
        builder = builder.add_extension(x509.AuthorityKeyIdentifier(AUTHORITY, None, None), critical=False)
        leaf = builder.sign(load_pem_private_key(acme_renewal.new_key(), None), hashes.SHA256())
        return SimpleNamespace(fullchain_pem=leaf.public_bytes(Encoding.PEM).decode())

    def suggest(self, *days):
        start, end = (date(self.began + each * DAY).isoformat() for each in days)
        self.info = {"suggestedWindow": {"start": start, "end": end}}

    def start_node(self):
        self.clock = Clock()
        self.node = acme_renewal.AcmeRenewal(self.config, self.clock, CollectorRegistry())
        self.node.load()
        self.node.start(lambda: succeed(None), lambda: succeed(None))

    def advance(self, seconds):
        self.now += seconds
        self.clock.advance(60)

    @property
    def renewal_day(self):
        return (self.node.state.current.renews_at - self.began) / DAY


@pytest.fixture
def ca(tmp_path, monkeypatch):
    with Authority(tmp_path) as ca:
        monkeypatch.setattr(acme_renewal, "WorkerThread", lambda *_: SynchronousRunner())
        monkeypatch.setattr(acme_renewal, "time", SimpleNamespace(time=lambda: ca.now))
        monkeypatch.setattr(acme_order.client.ClientV2, "poll_and_finalize", ca.issue)
        monkeypatch.setattr(acme_order, "_Trust", lambda _: acme_order.HTTPAdapter())  # loading the roots is slow
        threading.Thread(target=ca.serve_forever, args=(0.01,), daemon=True).start()
        yield ca
        ca.shutdown()


def test_the_chosen_time_outlasts_checks_restarts_and_outages(ca):
    ca.suggest(40, 42)
    ca.start_node()
    assert 40 <= (day := ca.renewal_day) <= 42
    ca.start_node()
    assert ca.asked == [FIRST_ID]
    for ca.status in (200, 503, 404):
        ca.advance(13 * DAY)
        assert (ca.renewal_day, ca.orders) == (day, [None])
    ca.advance(3 * DAY)
    assert (ca.orders, ca.renewal_day) == ([None, FIRST_ID], 42 + 60)


def test_the_chosen_time_is_durable(ca, tmp_path):
    ca.suggest(40, 42)
    with DiskCalls(tmp_path) as calls:
        ca.start_node()
    file = f".acme/{acme_renewal.RENEWAL_FILE}"
    assert calls.of("fsync", "rename")[-3:] == [("fsync", f"{file}.new"), ("rename", file), ("fsync", ".acme")]


def test_a_window_in_the_past_renews_at_once_but_not_in_a_loop(ca):
    ca.start_node()
    ca.suggest(-2, -1)
    ca.advance(6 * HOUR)
    assert ca.orders == [None, FIRST_ID]
    ca.start_node()
    ca.advance(5 * HOUR)
    assert (len(ca.orders), ca.node.state.failure) == (2, None)


@pytest.mark.parametrize(
    ("status", "header", "seconds"),
    [
        (200, "7200", 7200),
        (200, "0", 60),
        (200, "999999", DAY),
        (200, "", 6 * HOUR),
        (503, "", HOUR),
        (429, "90", 90),
    ],
)
def test_retry_after(ca, status, header, seconds):
    ca.suggest(40, 42)
    ca.status, ca.retry_after = status, header
    ca.start_node()
    for step, count in ((seconds - 1, 1), (1, 2)):
        ca.advance(step)
        assert len(ca.asked) == count


@pytest.mark.parametrize(("window", "day"), [((42, 40), 60), ((40, 40), 60), ((100, 101), 75), (None, 60)])
def test_unusable_advice(ca, window, day):
    if window:
        ca.suggest(*window)
    ca.start_node()
    assert ca.renewal_day == day


def test_a_ca_without_renewal_information(ca):
    ca.resources.remove("renewalInfo")
    ca.start_node()
    assert ca.renewal_day == 60
    ca.advance(60 * DAY)
    assert (ca.asked, ca.orders) == ([], [None, None])


@pytest.mark.parametrize(
    ("refusal", "more"),
    [((409, "alreadyReplaced"), [None]), ((403, "unauthorized"), [None]), ((429, "rateLimited"), [])],
)
def test_a_refused_replacement(ca, refusal, more):
    ca.start_node()
    ca.refusal = refusal
    ca.advance(60 * DAY)
    assert (ca.orders, ca.node.state.failure is None) == ([None, FIRST_ID, *more], bool(more))


def test_the_next_attempt_is_a_plain_order(ca):
    ca.start_node()
    ca.refusal = (500, "serverInternal")
    ca.advance(60 * DAY)
    ca.advance(DAY)
    assert (ca.orders, ca.node.state.failure) == ([None, FIRST_ID, None], None)


@follows_advice(
    "callfs.jobs.health.acme",
    "point the name's A or AAAA record",
    "forward port 80",
    "wait for the next attempt",
    "check this machine's network",
    "correct the cause",
    "check again in a minute",
    "to try again at once",
)
@pytest.mark.parametrize("reason", [each for each in Reason if each is not Reason.LISTEN])
def test_a_failure_ends_with_its_cause(ca, monkeypatch, reason):
    def fail(*_):
        raise OrderFailed(reason, "refused", 0)

    assert check_acme(ca.config, ca.now, None).code == "acme_pending"
    with monkeypatch.context() as patch:
        patch.setattr(acme_renewal, "order", fail)
        ca.start_node()
    finding = check_acme(ca.config, ca.now, None)
    assert finding.needs_action
    if "systemctl reload" in finding.next_step:
        ca.node.retry()
    else:
        ca.advance(120)
    assert not check_acme(ca.config, ca.now, None).needs_action
