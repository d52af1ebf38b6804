"""The renewal job without threads, for what a real daemon and CA cannot show: fsyncs and a wrong clock."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key
from prometheus_client import CollectorRegistry
from twisted.internet.defer import succeed
from twisted.internet.task import Clock

from callfs.config.schema import BackendConfig, Config, ServerConfig
from callfs.daemon.tls import acme_order, acme_renewal
from callfs.daemon.tls.acme_tls import AcmeTLS
from callfs.runtime.threads import SynchronousRunner
from tests.support.disk_calls import DiskCalls


@pytest.fixture
def run(tmp_path, monkeypatch):
    """Return a function that starts a node whose CA issues 90-day certificates of some age."""
    monkeypatch.setattr(acme_renewal, "WorkerThread", lambda *_: SynchronousRunner())

    def start(age_days):
        def order(_server, _account_key, key_pem, _answers):
            key, name = load_pem_private_key(key_pem, None), x509.Name.from_rfc4514_string("CN=test")
            begin = datetime.now(UTC) - timedelta(days=age_days)
            builder = x509.CertificateBuilder(name, name, key.public_key(), 1, begin, begin + timedelta(days=90))
            return builder.sign(key, hashes.SHA256()).public_bytes(Encoding.PEM)

        monkeypatch.setattr(acme_order, "order", order)
        server = ServerConfig(acme_domains=("files.example.org",), acme_directory_url="https://127.0.0.1/dir")
        config = Config(server=server, backend=BackendConfig(localfs_root_path=tmp_path))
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
