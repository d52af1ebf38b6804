"""The access events of refused S3 requests."""

import json
from urllib.parse import quote

import pytest

from tests.support.s3_api import RawS3, form_request, s3_client, target_of
from tests.support.waiting import eventually


def event_of(daemon, answer):
    (event,) = eventually(lambda: daemon.access_events(answer["x-request-id"]), what="the access event")
    assert event["level"] == "info"
    return event


@pytest.mark.parametrize(
    ("signer", "method", "target", "code", "reason"),
    [
        ("alice", "GET", "/a b", "NoSuchKey", "does not exist"),
        ("alice", "DELETE", "?unknown=secret", "NotImplemented", "'unknown'"),
        (None, "HEAD", "/a", "AccessDenied", ""),
        (("alice", "wrong"), "PUT", "/a", "SignatureDoesNotMatch", "check the secret key"),
        ("alice", "PUT", "/a\n\x1b[2J\x9b", "InvalidArgument", "not a valid path"),
    ],
)
def test_a_refusal_has_its_path_and_reason(daemon, bucket, signer, method, target, code, reason):
    event = event_of(daemon, RawS3(daemon, signer)(method, f"/{bucket}{quote(target, safe='/?=')}", b""))
    assert (event["path"], event["s3_error"]) == (f"/{bucket}{target.partition('?')[0]}", code)
    assert reason in event["reason"]
    assert "\x1b" not in daemon.log_text()


def test_refusals_before_and_after_the_dispatch(daemon, raw, bucket):
    assert event_of(daemon, raw.send("GET", "/b/%FF"))["path"] == "/b/%FF"
    assert "header is malformed" in event_of(daemon, raw.send("GET", "/", None, {"a b": "c"}))["reason"]
    assert "field key" in event_of(daemon, raw.send("POST", f"/{bucket}", *form_request({})))["reason"]
    raw("PUT", f"/{bucket}/a", b"")
    body = b"<Delete><Object><Key>a</Key><Size>1</Size></Object></Delete>"
    event = event_of(daemon, raw("POST", f"/{bucket}?delete", body))
    assert (event["status"], event["s3_error"], event["reason"][:3]) == (200, "PreconditionFailed", "a: ")
    assert event_of(daemon, raw("GET", f"/{bucket}/a")).keys().isdisjoint({"error_code", "s3_error", "reason"})


def test_no_secret_is_logged(daemon, raw, bucket):
    client = s3_client(daemon, signature_version="s3v4")
    target = target_of(client.generate_presigned_url("get_object", {"Bucket": bucket, "Key": "a"}))
    signature = target.rpartition("X-Amz-Signature=")[2]
    for sent in (target, quote(target), quote(quote(target))):
        assert "s3_error" in event_of(daemon, raw.send("GET", sent))
    event_of(daemon, raw("PUT", f"/{bucket}/{daemon.keys['bob']}?{daemon.keys['bob']}"))
    assert signature not in daemon.log_text()
    assert daemon.keys["bob"] not in daemon.log_text()


def test_only_refused_writes_are_audited(start_s3, tmp_path):
    audit = tmp_path / "audit.log"
    stranger = RawS3(start_s3({"log": {"audit_path": str(audit)}}), ("alice", "wrong"))
    stranger("GET", "/bucket/read")
    stranger("PUT", "/bucket/written", b"")
    lines = eventually(lambda: audit.read_text().splitlines(), what="an audit event")
    assert [json.loads(line)["path"] for line in lines] == ["/bucket/written"]


def test_the_token_of_a_link_is_not_logged(daemon):
    event_of(daemon, RawS3(daemon, None)("GET", "/download/the-token/a.txt"))
    assert "the-token" not in daemon.log_text()
