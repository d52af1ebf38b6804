"""Who a request's client is, and which waits let a close drop it."""

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from callfs.model import Principal
from callfs.runtime.requesters import Requester, client_of
from callfs.tokens import TokenLimits


class Gone:
    def has_left(self):
        return True


def token(sub):
    return Principal("app", token=TokenLimits(path="/", ops=(), expires_at=0, sub=sub))


def test_clients_are_told_apart():
    clients = [
        client_of(Principal("app"), "192.0.2.1"),
        client_of(Principal("app"), "192.0.2.1", is_presigned=True),
        client_of(Principal("app"), "192.0.2.2", is_presigned=True),
        client_of(token("")),
        client_of(token("eve")),
        client_of(token("bob")),
        client_of(Principal(""), "192.0.2.1"),
        client_of(Principal("app", via="link"), "192.0.2.2"),
    ]
    assert len(set(clients)) == len(clients)
    assert [each.kind for each in clients] == ["user", *["delegate"] * 5, "visitor", "visitor"]
    assert client_of(token("eve"), "192.0.2.1") == client_of(token("eve"), "192.0.2.2")


@pytest.mark.parametrize(
    ("rounds", "at_once", "seconds", "is_dropped"),
    [(100, 1, 0.1, False), (1, 16, 0.9, False), (2, 1, 0.6, True), (1, 1, 1.1, True)],
)
def test_only_long_waits_count_and_only_once(rounds, at_once, seconds, is_dropped):
    clock = Clock()
    requester = Requester(clock, Gone())
    for _ in range(rounds):
        waits = [Deferred() for _ in range(at_once)]
        for each in waits:
            Deferred.fromCoroutine(requester.wait(each)).addErrback(lambda _: None)
        clock.advance(seconds)
        for each in waits:
            if not each.called:
                each.callback(None)
    assert (requester.is_abandoned, clock.getDelayedCalls()) == (is_dropped, [])
