"""A request that waits for a thumbnail ends with its client, or is refused."""

import os
import signal
from contextlib import closing
from pathlib import Path

import pytest

from tests.support.images import plain
from tests.support.procfs import process_tree
from tests.support.stalled_uploads import sent, small_node
from tests.support.waiting import stays


@pytest.mark.parametrize("workers", [1, 2])
def test_requests_behind_a_stalled_decoder(start_daemon, workers):
    node = start_daemon(small_node(queue_timeout=1.5, workers=workers))
    with closing(node.client()) as alice:
        for name in "abcd":
            alice.request("PUT", f"/v1/files/{name}", plain())
        assert alice.request("GET", "/v1/files/a?thumbnail=320").status == 200
        (decoder,) = (
            pid for pid in process_tree(node.pid) if b"decoder_" in Path(f"/proc/{pid}/cmdline").read_bytes()
        )
        os.kill(decoder, signal.SIGSTOP)
        with sent(alice, "GET", "/v1/files/b?thumbnail=320") as running:
            assert stays(lambda: not running.readable(0), for_seconds=0.2)
            with sent(alice, "GET", "/v1/files/c?thumbnail=320") as leaving:
                leaving.half_close()
                refusal = alice.request("GET", "/v1/files/d?thumbnail=320")
                assert refusal.refused(503, "SERVICE_UNAVAILABLE")
                assert (refusal.json()["busy"], refusal["Retry-After"]) == (True, "5")
                assert "was closed" in leaving.read_answer().json()["message"]
            os.kill(decoder, signal.SIGCONT)
            assert running.read_answer().status == 200
