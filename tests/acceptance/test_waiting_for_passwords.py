"""Clients take turns for the checks of passwords."""

import json
from contextlib import ExitStack, closing

import pytest

from tests.support.stalled_uploads import sent
from tests.support.waiting import eventually

BURST = 40


@pytest.mark.parametrize("workers", [1, 2])
def test_a_sign_in_does_not_wait_for_the_burst_of_another_address(start_daemon, workers):
    server = {"workers": workers, "trusted_proxies": ["127.0.0.1"]}
    # A forked daemon hashes too quickly for a queue to form.
    node = start_daemon({"server": server, "limits": {"auth_failures": 1000}}, fresh=True)

    def sign_in(address):
        body = json.dumps({"user": "nobody", "password": "a wrong password"}).encode()
        headers = {"X-Forwarded-For": address, "X-Forwarded-Proto": "https", "Content-Type": "application/json"}
        return stack.enter_context(sent(visitor, "POST", "/v1/login", body, headers))

    with closing(node.client(None)) as visitor, ExitStack() as stack:
        burst = [sign_in("192.0.2.1") for _ in range(BURST)]
        eventually(lambda: any(wire.readable(0) for wire in burst), what="the first answer")
        assert sign_in("192.0.2.2").read_answer().status == 401
        assert sum(wire.readable(0) for wire in burst) < BURST / 2
        for wire in burst:
            wire.reset()
