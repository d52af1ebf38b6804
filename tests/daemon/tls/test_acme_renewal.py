"""The renewal job without threads, for what a real daemon and CA cannot show: fsyncs, clocks and retries."""

import time
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import msgspec
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key
from prometheus_client import CollectorRegistry
from twisted.internet.defer import succeed
from twisted.internet.task import Clock
from twisted.logger import capturedLogs

from callfs.config.schema import BackendConfig, Config, ServerConfig
from callfs.daemon.tls import acme_renewal
from callfs.daemon.tls.acme_tls import AcmeTLS
from callfs.daemon.tls.certificates import Certificates
from callfs.jobs.health.acme import Failure, Reason, check_acme, read_state
from callfs.runtime.threads import SynchronousRunner
from tests.support.disk_calls import DiskCalls


@pytest.fixture
def config(tmp_path):
    server = ServerConfig(acme_domains=("files.example.org",), acme_directory_url="https://127.0.0.1/dir")
    return Config(server=server, backend=BackendConfig(localfs_root_path=tmp_path))


@pytest.fixture
def run(config, monkeypatch):
    """Return a function that starts a node whose CA issues 90-day certificates of some age."""
    monkeypatch.setattr(acme_renewal, "WorkerThread", lambda *_: SynchronousRunner())

    def start(age_days):
        def order(_server, _account_key, key_pem, _answers, _replaces):
            key, name = load_pem_private_key(key_pem, None), x509.Name.from_rfc4514_string("CN=test")
            begin = datetime.now(UTC) - timedelta(days=age_days)
            builder = x509.CertificateBuilder(name, name, key.public_key(), 1, begin, begin + timedelta(days=90))
            return builder.sign(key, hashes.SHA256()).public_bytes(Encoding.PEM)

        monkeypatch.setattr(acme_renewal, "order", order)
        AcmeTLS(config, [b"http/1.1"]).create()
        renewal = acme_renewal.AcmeRenewal(config, Clock(), CollectorRegistry())
        renewal.load()
        renewal.start(lambda: succeed(None), lambda: succeed(None))
        return renewal.state

    return start


def test_files_are_durable(run, tmp_path):
    with DiskCalls(tmp_path) as calls:
        assert run(0).current
    expected = [("fsync", ".")]
    for name in ("local.pem", "attempts.json", "account.key", "server.pem", "attempts.json"):
        expected += [("fsync", f".acme/{name}.new"), ("rename", f".acme/{name}"), ("fsync", ".acme")]
    assert calls.of("fsync", "rename") == expected


def test_a_clock_that_is_ahead_backs_off(run):
    state = run(80)
    assert (state.attempts.count, "check this machine's clock" in state.failure.detail) == (1, True)
    assert state.attempts.next_at >= state.failure.at + 2 * 86400
    assert run(80).attempts == state.attempts


def test_a_failure_ends_when_no_order_is_due(run, config):
    good, now = run(0), time.time()
    stale = msgspec.structs.replace(good.attempts, count=3, failure=Failure(Reason.DNS, "", now))
    (config.acme_path / "attempts.json").write_bytes(msgspec.json.encode(stale))
    assert check_acme(config, now, None).details["state"] == "valid"
    assert check_acme(config, now + 61 * 86400, None).details["state"] == "failed"
    assert run(0) == read_state(config) == good


def test_the_local_certificate_does_not_depend_on_the_clock(run, config):
    run(0)
    local = x509.load_pem_x509_certificate(config.local_cert_file.read_bytes())
    assert (local.not_valid_before_utc.year, local.not_valid_after_utc.year) == (1970, 9999)


@pytest.mark.parametrize("name", ["local.pem", "server.pem"])
def test_an_unreadable_file_is_loaded_later(run, config, name):
    AcmeTLS(config, [b"http/1.1"]).create()
    clock, hsts, peers = Clock(), [], SimpleNamespace(configure_tls=lambda _: None)
    worker = Certificates(config, peers, None, CollectorRegistry(), clock)
    worker.load_acme(is_worker=True, on_retry=lambda: hsts.append(worker.transport_security(config)))
    assert not clock.getDelayedCalls()
    issued, path = run(0).issued, config.acme_path / name
    moved = path.rename(path.with_suffix(".moved"))
    path.mkdir()
    with capturedLogs() as events:
        worker.reload(config)
        clock.advance(60)
    assert [each["event"] for each in events] == ["reload_failed"] * 2
    assert events[0]["reason"] == f"server.acme_domains needs to read {path}: Is a directory"
    assert (worker.server.expires_at == issued.expires_at) == (name == "local.pem")
    path.rmdir()
    moved.rename(path)
    clock.advance(60)
    assert (worker.server.expires_at, hsts[-1]) == (issued.expires_at, config.server.hsts)
    assert not clock.getDelayedCalls()
