"""The S3 listener shares the certificate, limits, logs and shutdown of the main one."""

import signal
from contextlib import ExitStack

import pytest

from tests.support.http import Wire
from tests.support.s3_api import RawS3, error_of, new_bucket, s3_address, s3_client
from tests.support.waiting import eventually


def test_each_port_serves_only_its_own_api(daemon, s3, raw, alice, bucket):
    """Both workers get connections from both ports."""
    s3.put_object(Bucket=bucket, Key="a", Body=b"content")
    for _ in range(4):
        assert raw("GET", f"/{bucket}/a").body == b"content"
        assert error_of(raw("GET", "/health/ready")) == (404, "NoSuchBucket")
        assert daemon.health().status == 200
    assert alice.content(f"/{bucket}/a") == b"content"


def test_tls_offers_only_http_1(tls_daemon):
    client = s3_client(tls_daemon)
    bucket = new_bucket(client)
    client.put_object(Bucket=bucket, Key="a", Body=b"x" * 200_000)
    response = client.get_object(Bucket=bucket, Key="a")
    assert response["Body"].read() == b"x" * 200_000
    assert not {"alt-svc", "content-encoding"} & response["ResponseMetadata"]["HTTPHeaders"].keys()
    trust = tls_daemon.trust()
    trust.set_alpn_protocols(["h2", "http/1.1"])
    with Wire(s3_address(tls_daemon), tls=trust) as wire:
        assert wire.socket.selected_alpn_protocol() == "http/1.1"


def test_access_log_and_metrics(daemon, s3, alice, bucket):
    """A presigned URL is a credential, so no part of it is logged."""
    url = s3_client(daemon, signature_version="s3v4").generate_presigned_url(
        "put_object", {"Bucket": bucket, "Key": "a"}
    )
    answer = RawS3(daemon).send("PUT", url[url.index(f"/{bucket}") :], b"content")
    (event,) = eventually(lambda: daemon.access_events(answer["x-amz-request-id"]))
    assert (event["route"], event["user"], event["path"], event["status"]) == (
        "s3:PutObject",
        "alice",
        f"/{bucket}/a",
        200,
    )
    assert not [each for each in (*daemon.secrets(), url.rpartition("=")[2]) if each in daemon.log_text()]
    assert b'path="s3:PutObject"' in alice.request("GET", "/metrics").body


def test_an_empty_upload_gets_100_continue(raw, bucket):
    with raw.http.connect() as wire:
        headers = raw.sign("PUT", f"/{bucket}/a") | {"Content-Length": "0", "Expect": "100-continue"}
        wire.send_request("PUT", f"/{bucket}/a", headers)
        assert [wire.read_head().status, wire.read_head().status] == [100, 200]


def test_malformed_http_gets_an_s3_error(raw):
    with raw.http.connect() as wire:
        wire.send(b"GET / HTTP/1.1\r\nno colon\r\n\r\n")
        assert error_of(wire.read_answer()) == (400, "InvalidRequest")


@pytest.mark.parametrize("workers", [1, 2])
def test_connection_limit_and_graceful_shutdown(start_s3, workers):
    daemon = start_s3({"limits": {"max_connections": 4}, "server": {"workers": workers}})
    raw = RawS3(daemon)
    assert raw("PUT", "/bucket").status == 200
    with raw.http.connect() as upload:
        headers = raw.sign("PUT", "/bucket/a", b"content") | {"Content-Length": "7", "Expect": "100-continue"}
        upload.send_request("PUT", "/bucket/a", headers)
        assert upload.read_head().status == 100
        with ExitStack() as held:

            def is_full():
                # A connection to the main port is refused, and so holds no slot, while a closed one still counts.
                held.enter_context(Wire(daemon.address))
                return error_of(raw("GET", "/")) == (503, "ServiceUnavailable")

            eventually(is_full)
        daemon.signal(signal.SIGTERM)
        eventually(lambda: "stopping" in daemon.log_text())
        upload.send(b"content")
        assert upload.read_answer().status == 200
    assert daemon.wait_ended() == 0
