"""Datagrams that go out together."""

import socket

import pytest

from callfs.web.server.http3.datagrams import Datagram, DatagramSender, batches, receive, report_local_addresses

ONE, OTHER = ("127.0.0.1", 1, ()), ("127.0.0.1", 2, ())


def test_batches() -> None:
    """One call takes datagrams to one address that are all of one size; the last can be shorter."""
    sent: list[Datagram] = [(b"aa", ONE), (b"bb", ONE), (b"c", ONE), (b"dd", ONE), (b"ee", OTHER), (b"fff", OTHER)]
    assert list(batches(sent)) == [
        (ONE, [b"aa", b"bb", b"c"]),
        (ONE, [b"dd"]),
        (OTHER, [b"ee"]),
        (OTHER, [b"fff"]),
    ]
    assert [len(batch) for _, batch in batches([(bytes(1200), ONE)] * 130)] == [54, 54, 22]
    assert [len(batch) for _, batch in batches([(b"x", ONE)] * 130)] == [64, 64, 2]
    assert list(batches([])) == []


def test_sending() -> None:
    """They arrive one by one, in order; what the system refuses is lost, and the rest goes on."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as receiver:
        receiver.bind(("127.0.0.1", 0))
        receiver.settimeout(10)
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as plain:
            address = (*receiver.getsockname(), ())
            sent = [bytes([number]) * size for number, size in enumerate((500, 500, 400, 70_000, 300))]
            DatagramSender(plain).send([(data, address) for data in sent])
            assert [receiver.recv(2048) for _ in range(4)] == [*sent[:3], sent[4]]


@pytest.mark.parametrize(("family", "wildcard"), [(socket.AF_INET, "0.0.0.0"), (socket.AF_INET6, "::")])
def test_source_of_a_batch(family: socket.AddressFamily, wildcard: str) -> None:
    """Datagrams that are sent in one call also come from the address that the client used."""
    with socket.socket(family, socket.SOCK_DGRAM) as server, socket.socket(type=socket.SOCK_DGRAM) as client:
        server.bind((wildcard, 0))
        report_local_addresses(server)
        server.settimeout(10)
        client.settimeout(10)
        client.sendto(b"request", ("127.0.0.2", server.getsockname()[1]))
        _, path = next(receive(server))
        DatagramSender(server).send([(b"reply", path)] * 2)
        assert [client.recvfrom(100)[1][0] for _ in range(2)] == ["127.0.0.2"] * 2
