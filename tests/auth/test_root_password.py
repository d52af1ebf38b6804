"""Which addresses may use the root password while they are over the limit on failures."""

import os

import pytest

from callfs.auth.rate_limit import RateLimiter
from callfs.auth.root_password import RECENT_SECONDS, RootPassword
from callfs.daemon.workers.rate_limits import SharedRateLimiter, shared_tables

APPLICATION, STRANGER = "2001:db8::1", "192.0.2.1"


@pytest.fixture(params=["local", "shared"])
def new_limiter(request):
    descriptor, tables = shared_tables(2), iter(range(2))

    def shared(rate, burst):
        return SharedRateLimiter(rate, burst, descriptor=descriptor, table=next(tables))

    yield shared if request.param == "shared" else RateLimiter
    os.close(descriptor)


def test_only_a_recent_success_with_this_password_exempts(new_limiter):
    now, failures = 1e9, new_limiter(1 / 60, 1)
    root = RootPassword(failures, new_limiter, lambda: now)
    root.replace("app", "first", [b"secret"])

    def admits_after_a_failure(address):
        failures.take(address, now)
        return root.is_open_to(address)

    assert root.is_open_to(APPLICATION)
    assert not admits_after_a_failure(STRANGER)
    assert admits_after_a_failure("2001:db8::2"), "the same client"
    root.replace("app", "first", [b"secret"])
    for _ in range(2):
        now += RECENT_SECONDS - 1
        assert admits_after_a_failure(APPLICATION)
    now += RECENT_SECONDS
    assert not admits_after_a_failure(APPLICATION)
    now += 60
    assert root.is_open_to(APPLICATION)
    root.replace("app", "second", [b"secret"])
    assert not admits_after_a_failure(APPLICATION)
