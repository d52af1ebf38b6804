"""The warning before a node's raft certificate expires."""

import time
from pathlib import Path

import pytest
from prometheus_client import CollectorRegistry
from twisted.internet.task import Clock
from twisted.logger import capturedLogs, formatEvent

from callfs.daemon.tls.certificate_watch import RAFT, CertificateWatch
from tests.cluster.transport.certificates import Authority

DAY_SECONDS = 86400


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    """An authority whose own certificate is good for a day, and that signs for longer."""
    return Authority(tmp_path, "authority")


def test_expiry_is_announced(authority: Authority) -> None:
    """From thirty days before the end there is a warning every day; the metric has the date from the beginning."""
    tls = authority.tls("node-1")
    now, clock, registry = time.time() - 31.5 * DAY_SECONDS, Clock(), CollectorRegistry()
    watch = CertificateWatch(RAFT, lambda: tls.expires_at, registry, clock, lambda: now + clock.seconds())
    with capturedLogs() as events:
        watch.start()
        clock.pump([DAY_SECONDS] * 2)
        assert events == []
        clock.pump([DAY_SECONDS] * 2)
        watch.stop()
        clock.advance(DAY_SECONDS)
    assert [event["event"] for event in events] == ["raft_certificate_expires"] * 2
    assert "raft.tls_cert_file" in formatEvent(events[0])
    expiry = registry.get_sample_value("callfs_raft_certificate_expiry_timestamp_seconds")
    assert expiry == pytest.approx(time.time() + DAY_SECONDS, abs=600)


def test_authority_counts(authority: Authority) -> None:
    """A certificate is worth nothing any more when its authority's has expired."""
    authority.valid_days = 400
    assert authority.tls("node-1").expires_at == pytest.approx(time.time() + DAY_SECONDS, abs=600)
