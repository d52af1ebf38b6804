"""When a node needs its workers, and when it no longer does."""

import ssl

import pytest

from callfs.daemon.workers.client_hello import may_offer_http2
from callfs.daemon.workers.load import REST_SECONDS, SAMPLE_SECONDS, Load, Rest, Sample


def run(load, seconds, cores, **activity):
    """Add the samples of a steady activity, and return the verdict."""
    for _ in range(round(seconds / SAMPLE_SECONDS)):
        load.add(Sample(seconds=SAMPLE_SECONDS, cpu_seconds=cores * SAMPLE_SECONDS, **activity))
    return load.is_high


@pytest.mark.parametrize(
    ("cores", "activity", "is_high"),
    [
        (1.0, {}, True),
        (0.7, {}, False),
        (0.7, {"commits": 5}, True),
        (0.2, {"commits": 5}, False),
        (0.7, {"transfers": 1}, False),
        (0.7, {"transfers": 2}, True),
        (0.1, {"is_congested": True}, True),
        (1.0, {"has_clients": False}, False),
    ],
)
def test_sustained_activity(cores, activity, is_high):
    assert run(Load(), 0.3, cores, **activity) == is_high


def test_short_bursts_do_not_add_up():
    load = Load()
    for _ in range(100):
        assert not run(load, 0.1, 1.0)
        assert not run(load, 0.2, 0.1)


def test_a_gap_does_not_hide_a_load():
    load = Load()
    for _ in range(3):
        run(load, 0.15, 1.0)
        run(load, 0.05, 0.0)
    assert load.is_high


def test_a_load_outlasts_the_reconnection_of_its_clients():
    load = Load()
    assert run(load, 0.3, 1.0)
    assert run(load, 0.2, 0.0)
    assert not run(load, 0.2, 0.0)
    assert not run(load, 0.1, 1.0)


def test_large_transfers_are_remembered_for_a_minute():
    load = Load()
    assert run(load, 0.3, 1.0, transfers=1)
    assert run(load, 59, 0.0)
    assert not run(load, 2, 0.0)
    assert run(load, 0.3, 1.0)
    assert not run(load, 1, 0.0)


def test_quiet_clients_are_sampled_less_often():
    load = Load()
    run(load, 0.1, 0.01)
    assert load.next_sample_seconds > 5 * SAMPLE_SECONDS
    run(load, 0.05, 0.3)
    assert load.next_sample_seconds == SAMPLE_SECONDS


@pytest.mark.parametrize(("cores", "new_connections", "is_long"), [(0.01, 0, True), (0.1, 0, False), (0, 1, False)])
def test_rest(cores, new_connections, is_long):
    rest = Rest()
    rest.add(REST_SECONDS - 1, 0.0, 0)
    assert not rest.is_long
    rest.add(1, cores, new_connections)
    assert rest.is_long == is_long


def client_hello(*protocols):
    context, output = ssl.create_default_context(), ssl.MemoryBIO()
    context.set_alpn_protocols(protocols)
    with pytest.raises(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), output, server_hostname="localhost").do_handshake()
    return output.read()


def test_client_hello():
    assert may_offer_http2(client_hello("h2", "http/1.1"))
    assert may_offer_http2(client_hello("http/1.1")[:100])
    assert may_offer_http2(b"\x16")
    assert not may_offer_http2(b"\x16\x03\x01\x00\x09\x08http/1.1")
    assert not may_offer_http2(b"GET / HTTP/1.1\r\n")
    assert not may_offer_http2(b"")
