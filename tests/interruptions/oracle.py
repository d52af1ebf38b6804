"""
Runs a case and judges it. The rules are the same for every protocol:

1. Exit status 0 means that the destination has the right bytes.
2. Another user reads the old file or the new one, never a part or a mixture.
3. Afterward, an undisturbed upload to the same name succeeds.
"""

import functools
import os
import random
import secrets
import tempfile
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

from tests.interruptions.clients import Transfer
from tests.interruptions.proxy import Fault, Proxy
from tests.interruptions.servers import CallFS, read_if_exists

_PROBE_BYTES = 8000
"""More than any message of a handshake, and little enough to be sent in one burst."""
_JITTER_BYTES = 64
"""The length of a handshake varies by less than this."""
_DELAY_SECONDS = 0.1


class FalseSuccess(AssertionError):
    """A client reported success, and the destination has other bytes than the source."""


def check(case, server, reference=None):
    """Run a case. A known failure of the client passes if it also happens against the reference server."""
    try:
        run(case, server)
    except FalseSuccess:
        is_known = any(applies(case) for applies in case.client.known_failures.values())
        if (case.direction, case.moment) == ("upload", "after"):
            # The client has looked before the server had stored the body. On the reference server, only a cut just
            # before the end of the body reproduces that order reliably.
            case = replace(case, moment="within", fraction=0.95)
        if not (is_known and succeeds_falsely(case, reference)):
            raise


def succeeds_falsely(case, server):
    """Run a case, and return whether it breaks the first rule."""
    try:
        run(case, server)
    except FalseSuccess:
        return True
    return False


def run(case, server, on_cut=None):
    """
    Run a case, and return the client's last result. Only the first rule applies to a reference server.

    :param on_cut: called with the proxy just before the cut.
    """
    rng = random.Random(str(case))
    new = rng.randbytes(case.size)
    old = None if case.old_size is None else rng.randbytes(case.old_size)
    with prepared(server, case.direction, new, old) as direct:
        fault = _fault(case, server, lambda: server.read(direct.name) == new)
        if on_cut is not None:
            fault = replace(fault, on_cut=lambda: on_cut(proxy))
        with Proxy(server.port, case.direction, fault) as proxy:
            transfer = replace(direct, port=proxy.port)
            result = attempt(case.client, transfer, new, old)
            assert proxy.fired.wait(5), f"{fault} did not fire after {sum(proxy.bursts)} bytes: {result}"
            if case.resumes and result.status != 0:
                result = attempt(case.client, replace(transfer, resumes=True), new, old)
            if not transfer.is_upload or not isinstance(server, CallFS):
                return result
            last = rng.randbytes(_PROBE_BYTES)
            transfer.local.write_bytes(last)
            undisturbed = case.client.run(transfer)
            assert undisturbed.status == 0, f"the undisturbed upload failed: {undisturbed.output}"
        # The server has now also seen the end of a half-open connection.
        stored = server.read(transfer.name)
        if stored != last:
            raise AssertionError(f"the undisturbed upload left {_describe(stored, last, new)}")
    return result


@contextmanager
def prepared(server, direction, new, old=None):
    """Create the source and the destination under a new name, and yield a transfer that uses no proxy."""
    with tempfile.TemporaryDirectory() as home:
        name = f"{secrets.token_hex(6)}.bin"
        transfer = Transfer(server, server.port, direction, Path(home, name), name)
        local, remote = (new, old) if transfer.is_upload else (old, new)
        if remote is not None:
            server.write(name, remote)
        if local is not None:
            transfer.local.write_bytes(local)
            os.utime(transfer.local, (1e9, 1e9))  # some clients skip a file whose size and time match
        yield transfer


def attempt(client, transfer, new, old):
    """Run a client once, apply the first two rules, and return its result."""
    result = client.run(transfer)
    found = transfer.server.read(transfer.name) if transfer.is_upload else read_if_exists(transfer.local)
    if result.status == 0 and found != new:
        raise FalseSuccess(f"exit status 0 with {_describe(found, new, old)}: {transfer}\n{result.output}")
    if transfer.is_upload and isinstance(transfer.server, CallFS) and found not in (old, new):
        raise AssertionError(f"the server has {_describe(found, new, old)}: {transfer}\n{result}")
    return result


def _describe(found, new, old):
    if found is None:
        return "no file"
    if found == old:
        return "the old file"
    right, stale = (len(os.path.commonprefix([found, each or b""])) for each in (new, old))  # noqa: RUF071 (not paths)
    return f"{len(found)} of {len(new)} bytes, which start with {right} new or {stale} old ones"


def _fault(case, server, is_committed):
    start = body_offset(case.client, server, case.direction)
    delay = 0 if case.is_abrupt else _DELAY_SECONDS
    return {
        "before": Fault(int(start * case.fraction), case.ending, delay),
        "within": Fault(start + int(case.size * case.fraction), case.ending, delay),
        "after": Fault(start + case.size - _JITTER_BYTES, case.ending, delay, drains=True),
        "response": Fault(case.size, case.ending, is_committed=is_committed),
    }[case.moment]


@functools.cache
def body_offset(client, server, direction):
    """Return the number of bytes that precede the body on the wire, measured in an undisturbed transfer."""
    content = os.urandom(_PROBE_BYTES)
    with prepared(server, direction, content) as direct, Proxy(server.port, direction) as proxy:
        result = attempt(client, replace(direct, port=proxy.port), content, None)
    assert result.status == 0, f"the undisturbed {direction} failed: {result.output}"
    return sum(proxy.bursts[: proxy.bursts.index(max(proxy.bursts))])
