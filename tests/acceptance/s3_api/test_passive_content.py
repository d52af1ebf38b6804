"""Which stored content is served without a sandbox, and which of it other pages may frame."""

import pytest

from tests.acceptance.test_permission_levels import call
from tests.support.s3_api import target_of

SANDBOXED, DISPLAYED, EMBEDDABLE = "sandboxed", "displayed", "embeddable"


def treatment(answer):
    assert answer.status in (200, 206, 304)
    policy = answer["Content-Security-Policy"]
    assert (answer["X-Content-Type-Options"], "default-src 'none'" in policy) == ("nosniff", True)
    assert "script-src" not in policy
    is_framed = "frame-ancestors" not in policy
    assert answer.get("X-Frame-Options") == (None if is_framed else "DENY")
    assert not (is_framed and "sandbox" in policy)
    return SANDBOXED if "sandbox" in policy else EMBEDDABLE if is_framed else DISPLAYED


def treatments(send, target):
    """Return the treatments of all kinds of reads. A cache replaces its headers with those of a 304."""
    whole = send("GET", target)
    others = [
        send("GET", target, None, each) for each in ({"Range": "bytes=1-2"}, {"If-None-Match": whole["ETag"]})
    ]
    assert [each.status for each in others] == [206, 304]
    return {treatment(each) for each in (whole, send("HEAD", target), *others)}


@pytest.mark.parametrize(
    ("content_type", "is_passive"),
    [
        ("application/pdf", True),
        ("IMAGE/PNG", True),
        ("audio/mpeg", True),
        ("video/webm; codecs=vp8", True),
        ("text/html", False),
        ("image/svg+xml", False),
        ("application/xml", False),
        ("video/unknown+xml", False),
        ("application/octet-stream", False),
        ("text/plain", False),
        ("image/png; a=b, text/html", False),
        ('image/png; a="b, text/html"', False),
    ],
)
def test_every_front_end(raw, bucket, alice, carol, nobody, content_type, is_passive):
    assert raw("PUT", f"/{bucket}/a", b"<script>", {"Content-Type": content_type}).status == 200
    call(carol, "PATCH", f"/v1/grants/{bucket}", grants={"anyone": "read"})
    by_url, by_credentials = ({EMBEDDABLE}, {DISPLAYED}) if is_passive else ({SANDBOXED}, {SANDBOXED})
    assert treatments(raw, f"/{bucket}/a") == treatments(nobody.request, f"/public/{bucket}/a") == by_url
    for route in ("/v1/files", "/dav"):
        assert treatments(alice.request, f"{route}/{bucket}/a") == by_credentials


@pytest.mark.parametrize(
    ("stored", "requested", "expected"),
    [
        ("image/png", "text/html", SANDBOXED),
        ("image/png", "image/png;,text/html", SANDBOXED),
        ("text/html", "application/pdf", SANDBOXED),
        ("application/pdf", "application/pdf", EMBEDDABLE),
    ],
)
def test_a_type_in_the_url(s3, raw, bucket, stored, requested, expected):
    s3.put_object(Bucket=bucket, Key="a", Body=b"<script>", ContentType=stored)
    url = s3.generate_presigned_url("get_object", {"Bucket": bucket, "Key": "a", "ResponseContentType": requested})
    assert treatment(raw.send("GET", target_of(url))) == expected


def test_multiple_ranges_are_sandboxed(alice, bucket):
    alice.put(f"/{bucket}/a", b"0123456789", headers={"Content-Type": "image/png"})
    assert treatment(alice.get(f"/{bucket}/a", headers={"Range": "bytes=0-1,8-9"})) == SANDBOXED
