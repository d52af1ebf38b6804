"""Uploads from HTML forms."""

import base64
import hashlib
import hmac
import json
import random
from urllib.parse import parse_qsl

import pytest

from tests.support.s3_api import error_of, form_request, s3_client

DENIED, INVALID, BAD_POLICY = (403, "AccessDenied"), (400, "InvalidArgument"), (400, "InvalidPolicyDocument")
LATER = "2200-01-01T00:00:00.000Z"


@pytest.fixture
def signed(daemon):
    """Return the Version 2 fields for a policy's text."""

    def signed(document, user="alice"):
        policy = base64.b64encode(document.encode())
        signature = base64.b64encode(hmac.digest(daemon.keys[user].encode(), policy, "sha1"))
        return {"AWSAccessKeyId": user, "policy": policy.decode(), "signature": signature.decode()}

    return signed


@pytest.fixture
def post(raw, bucket, signed):
    """Post a form. Unless conditions are given, its policy allows exactly its fields."""

    def post(fields, conditions=None, user="alice", **file):
        fields = {"key": "a"} | fields
        if conditions is None:
            conditions = [{name: value} for name, value in fields.items()]
        document = json.dumps({"expiration": LATER, "conditions": [{"bucket": bucket}, *conditions]})
        return raw.send("POST", f"/{bucket}", *form_request(signed(document, user) | fields, **file))

    return post


@pytest.mark.parametrize("version", ["s3", "s3v4"])
def test_forms_from_boto3(daemon, s3, raw, bucket, version):
    content = random.Random(1).randbytes(2_000_000) + b"\r\n--boundar"
    fields = s3_client(daemon, signature_version=version).generate_presigned_post(bucket, "in/${filename}")[
        "fields"
    ]
    answer = raw.send("POST", f"/{bucket}", *form_request(fields, content, "C:\\photos\\é.jpg"))
    assert (answer.status, answer["ETag"]) == (204, f'"{hashlib.md5(content).hexdigest()}"')
    assert answer["Location"].endswith(f"/{bucket}/in/%C3%A9.jpg")
    assert s3.get_object(Bucket=bucket, Key="in/é.jpg")["Body"].read() == content

    policy = base64.b64encode(base64.b64decode(fields["policy"]).replace(b"in/", b"")).decode()
    assert error_of(raw.send("POST", f"/{bucket}", *form_request(fields | {"policy": policy}))) == (
        403,
        "SignatureDoesNotMatch",
    )
    assert error_of(raw.send("POST", f"/{bucket}", *form_request(fields | {"key": "a"}))) == DENIED
    assert error_of(raw("POST", f"/{bucket}", *form_request(fields))) == INVALID
    for missing in fields:
        rest = {name: value for name, value in fields.items() if name != missing}
        assert error_of(raw.send("POST", f"/{bucket}", *form_request(rest))) == INVALID


def test_a_policy_applies_to_the_key_as_it_was_sent(post, raw, bucket):
    assert error_of(post({"key": "/in/a"}, [["starts-with", "$key", "in/"]])) == DENIED
    assert error_of(post({"key": "//out/a"}, [["starts-with", "$key", "/in/"]])) == DENIED
    assert error_of(post({"key": "/"})) == INVALID
    assert post({"key": "/in/a"}, [["starts-with", "$key", "/in/"]])["Location"].endswith(f"/{bucket}/in/a")
    assert raw("GET", f"/{bucket}/in/a").body == b"content"


def test_a_checksum_needs_no_condition_and_is_verified(post):
    checksum = base64.b64encode(hashlib.sha256(b"content").digest()).decode()
    fields, conditions = {"x-amz-checksum-algorithm": "SHA256", "x-amz-checksum-sha256": checksum}, [{"key": "a"}]
    assert post(fields, conditions)["x-amz-checksum-sha256"] == checksum
    assert error_of(post(fields, conditions, content=b"other")) == (400, "BadDigest")
    assert error_of(post({"x-amz-checksum-algorithm": "SHA256"}, conditions)) == (400, "InvalidRequest")


def test_fields_become_attributes(post, s3, bucket):
    tagging = "<Tagging><TagSet><Tag><Key>a b</Key><Value>é+</Value></Tag></TagSet></Tagging>"
    checksum = base64.b64encode(hashlib.sha256(b"content").digest()).decode()
    fields = {
        "Content-Type": "a/b",
        "Cache-Control": "no-store",
        "X-Amz-Meta-A": "1",
        "acl": "private",
        "tagging": tagging,
    }
    fields |= {"x-amz-checksum-algorithm": "SHA256", "x-amz-checksum-sha256": checksum}
    assert error_of(post(fields, content=b"other")) == (400, "BadDigest")
    assert post(fields).status == 204
    found = s3.head_object(Bucket=bucket, Key="a", ChecksumMode="ENABLED")
    assert [found[name] for name in ("ContentType", "CacheControl", "Metadata", "ChecksumSHA256")] == [
        "a/b",
        "no-store",
        {"a": "1"},
        checksum,
    ]
    assert s3.get_object_tagging(Bucket=bucket, Key="a")["TagSet"] == [{"Key": "a b", "Value": "é+"}]
    assert error_of(post({"acl": "public-read"})) == (400, "AccessControlListNotSupported")
    assert error_of(post({"x-amz-server-side-encryption": "AES256"})) == (501, "NotImplemented")
    assert error_of(post({"Cache-Control": "a\r\nSet-Cookie: b"})) == INVALID
    assert error_of(post({"key": "../a"})) == INVALID


def test_success_actions(post, bucket):
    assert [post({"success_action_status": each}).status for each in ("200", "204", "404")] == [200, 204, 204]
    created = post({"success_action_status": "201"})
    assert (created.status, b"<Key>a</Key>" in created.body) == (201, True)
    moved = post({"success_action_redirect": "https://app.test/done?id=1#top", "success_action_status": "201"})
    url, _, query = moved["Location"].removesuffix("#top").partition("?")
    assert (moved.status, url) == (303, "https://app.test/done")
    assert dict(parse_qsl(query)) == {"id": "1", "bucket": bucket, "key": "a", "etag": moved["ETag"]}
    assert post({"success_action_redirect": "javascript:alert(1)"}).status == 204


@pytest.mark.parametrize(
    ("fields", "conditions", "expected"),
    [
        ({"key": "in/a", "x-ignore-me": "1"}, [["StArTs-WiTh", "$KeY", "in/"]], (204, None)),
        ({"key": "${filename}"}, [["eq", "$key", "a.txt"]], (204, None)),
        ({"key": "out/a"}, [["starts-with", "$key", "in/"]], DENIED),
        ({"key": "ab"}, [{"key": "a"}], DENIED),
        ({}, [], DENIED),
        ({}, [{"key": "a"}, {"bucket": "other"}], DENIED),
        ({}, [{"key": "a"}, {"x-amz-meta-a": "1"}], DENIED),
        ({"x-amz-meta-a": "1"}, [{"key": "a"}], DENIED),
        (
            {"Content-Type": "image/png, text/html"},
            [{"key": "a"}, ["starts-with", "$Content-Type", "image/"]],
            DENIED,
        ),
        ({}, [{"key": "a"}, ["content-length-range", 7, "7"]], (204, None)),
        ({}, [{"key": "a"}, ["content-length-range", 0, 6]], (400, "EntityTooLarge")),
        ({}, [{"key": "a"}, ["content-length-range", 8, 9]], (400, "EntityTooSmall")),
        ({}, [{"key": "a"}, ["content-length-range", -1, 9]], BAD_POLICY),
        ({}, [{"key": "a"}, ["content-length-range", 0]], BAD_POLICY),
        ({}, [{"key": "a"}, {}], BAD_POLICY),
        ({}, [["matches", "$key", "a"]], BAD_POLICY),
        ({"x-ignore-me": "x" * 21_000}, [{"key": "a"}], (400, "MaxPostPreDataLengthExceededError")),
    ],
)
def test_conditions(post, alice, bucket, fields, conditions, expected):
    assert error_of(post(fields, conditions)) == expected
    assert bool(alice.names(f"/{bucket}")) == (expected[1] is None)


def test_policy_documents(raw, bucket, signed):
    def post(document, **fields):
        return error_of(raw.send("POST", f"/{bucket}", *form_request(signed(document) | {"key": "$a,]"} | fields)))

    valid = f'{{"expiration": "{LATER}", "conditions": [{{"bucket": "{bucket}"}}, {{"key": "\\$a,]"}}, ]}}'
    assert post(valid) == (204, None)
    assert post(valid.replace("2200", "2020")) == DENIED
    assert post(valid.replace(f'{{"bucket": "{bucket}"}},', "")) == DENIED
    assert post(valid.replace(bucket, "other"), bucket="other") == DENIED
    for invalid in (valid.replace("expiration", "EXPIRATION"), valid.replace("T00", " at 00"), "{}", "[" * 10_000):
        assert post(invalid) == BAD_POLICY


def test_a_form_needs_its_signers_permissions(post, raw, bucket):
    assert error_of(post({}, user="bob")) == DENIED
    assert error_of(raw.send("POST", f"/{bucket}", *form_request({"key": "a"}))) == DENIED


def test_malformed_bodies(s3, raw, alice, bucket):
    body, headers = form_request(s3.generate_presigned_post(bucket, "a")["fields"])

    def post(changed, headers=headers):
        return error_of(raw.send("POST", f"/{bucket}", changed, headers))

    assert post(body, {"Content-Type": "text/plain"}) == (412, "PreconditionFailed")
    assert post(body, {"Content-Type": "multipart/form-data"}) == (400, "MalformedPOSTRequest")
    assert post(body[:-4]) == post(body[: body.index(b"content\r") + 3]) == (400, "MalformedPOSTRequest")
    assert post(body.replace(b'"file"', b'"other"')) == post(body.replace(b'"submit"', b'"file"')) == INVALID
    assert post(body + b"x" * 21_000) == (400, "MaxPostPreDataLengthExceededError")
    assert alice.names(f"/{bucket}") == []
