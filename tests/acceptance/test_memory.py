"""Constant memory: many large transfers at once cost little."""

import zlib
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.acceptance.conftest import StartDaemon
from tests.support.daemon import Daemon
from tests.support.encryption import enable
from tests.tiers import sized

pytestmark = pytest.mark.slow

MIB = 1 << 20
TRANSFERS = 8
EACH_MIB = sized(48, 128)
PIECE = bytes(range(256)) * 4096


def upload(daemon: Daemon, number: int) -> None:
    client = daemon.client(timeout_seconds=100)
    with client.connect() as wire:
        head = {**client.authorization(), "Content-Length": str(EACH_MIB * MIB)}
        wire.send_request("PUT", f"/v1/files/f{number}", head)
        for _ in range(EACH_MIB):
            wire.send(PIECE)
        assert wire.read_answer().status == 201


def download(daemon: Daemon, number: int) -> int:
    client, digest, count = daemon.client(timeout_seconds=100), 0, 0
    with client.connect() as wire:
        wire.send_request("GET", f"/v1/files/f{number}", client.authorization())
        assert wire.read_head()["Content-Length"] == str(EACH_MIB * MIB)
        while count < EACH_MIB * MIB:
            some = wire.read_some(MIB)
            assert some
            digest = zlib.crc32(some, digest)
            count += len(some)
    return digest


@pytest.mark.full_if(kind="coded and encrypted")
@pytest.mark.parametrize("kind", ["plain", "coded", "encrypted", "coded and encrypted"])
def test_large_transfers_at_once(start_daemon: StartDaemon, kind: str, tmp_path) -> None:
    """
    Eight large uploads and then eight downloads at once cost less than 100 MiB of resident memory (of a fresh
    interpreter: all its pages are its own), also when the files are kept in shards or encrypted.
    """
    coded = "coded" in kind
    daemon = start_daemon({"erasure": {"enabled": coded, "automatic": coded}}, fresh=True)
    if "encrypted" in kind:
        enable(tmp_path / "saved.keys", daemon)
    daemon.client().stored("/warm", PIECE)
    daemon.client().content("/warm")
    daemon.forget_peak()
    before = daemon.resident_bytes()
    with ThreadPoolExecutor(TRANSFERS) as pool:
        list(pool.map(lambda number: upload(daemon, number), range(TRANSFERS)))
        digests = set(pool.map(lambda number: download(daemon, number), range(TRANSFERS)))
    grown = daemon.resident_bytes(peak=True) - before
    assert grown < 100 * MIB, f"{grown / MIB:.0f} MiB"
    assert digests == {zlib.crc32(PIECE * EACH_MIB)}
