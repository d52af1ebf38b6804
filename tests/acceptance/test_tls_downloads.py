"""Large downloads over TLS, which threads send, from real nodes."""

import random
import signal
from contextlib import closing
from urllib.parse import urlsplit

import pytest

from tests.acceptance.test_tls import SecureCluster
from tests.support.cluster import metadata_server
from tests.support.damage import flip
from tests.support.full_node import begin
from tests.support.procfs import open_files
from tests.support.s3_api import RawS3, s3_settings
from tests.support.waiting import eventually

CONTENT = random.Random(0).randbytes(12_000_000)


def wait_for_the_sender(node):
    """Wait until a download has duplicated the descriptor of its blob, which only a thread's sender does."""
    blob = str(node.blob_of(CONTENT))
    eventually(lambda: open_files(node.pid)[blob] >= 2, what="a duplicate of the blob's descriptor")


def test_every_front_end_and_a_shutdown(start_daemon):
    node = start_daemon(s3_settings(), secure=True)
    s3 = RawS3(node)
    assert s3("PUT", "/bucket").status == 200
    with closing(node.client()) as alice:
        alice.stored("/bucket/f", CONTENT)
        link = urlsplit(alice.link("/bucket/f").json()["url"]).path
    for client, target, headers in (
        (alice, "/dav/bucket/f", None),
        (alice, link, None),
        (s3.http, "/bucket/f", s3.sign("GET", "/bucket/f")),
    ):
        with client.connect(receive_buffer_bytes=65536) as wire:
            wire.send_request("GET", target, headers or client.authorization())
            head = wire.read_head()
            wait_for_the_sender(node)
            assert wire.read_body(head) == CONTENT
    with begin(alice, "GET", "/v1/files/bucket/f", {"Range": "bytes=7-"}, receive_buffer_bytes=65536) as wire:
        head = wire.read_head()
        wait_for_the_sender(node)
        node.signal(signal.SIGTERM)
        eventually(lambda: getattr(node.health(), "status", None) != 200, what="the start of the shutdown")
        assert wire.read_body(head) == CONTENT[7:]
    assert node.wait_ended() == 0
    (event,) = node.access_events(head["X-Request-ID"])
    assert (event["bytes_out"], event["aborted"]) == (len(CONTENT) - 7, False)


@pytest.mark.redis
def test_a_peer_continues_at_a_damaged_chunk(tmp_path):
    with closing(metadata_server("redis")) as server:
        server.start()
        with closing(SecureCluster(tmp_path, server, nodes=2)) as cluster:
            (trusted := tmp_path / "trusted.pem").write_text(
                "".join(n.cert_path.read_text() for n in cluster.nodes)
            )
            for node in cluster.nodes:
                node.write_config({"backend": {"internal_proxy_ca_file": str(trusted)}})
            cluster.start()
            damaged, intact = cluster.nodes
            with closing(damaged.client()) as alice:
                alice.stored("/f", CONTENT)
                eventually(lambda: intact.blobs_of(CONTENT), what="the second copy")
                flip(damaged.blob_of(CONTENT), 5_000_000)
                assert alice.content("/f") == CONTENT
