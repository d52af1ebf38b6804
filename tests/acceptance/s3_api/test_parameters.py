"""The query parameters that clients add to requests, and MinIO's listing with metadata."""

import base64
import hashlib
from urllib.parse import urlencode
from xml.etree import ElementTree

import botocore.auth
import botocore.session
import pytest
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from tests.acceptance.test_permission_levels import call
from tests.support.s3_api import RawS3, error_of, form_request, new_bucket, s3_client, s3_endpoint, target_of

NOT_IMPLEMENTED = (501, "NotImplemented")
MINIO_SUBRESOURCES = ["events", "replication-check", "replication-metrics", "replication-reset-status"]


@pytest.mark.parametrize(
    "target",
    [
        "/?_=1",
        "/{}?unknown=1",
        "/{}?list-type=2&marker=a&allow-unordered=true",
        "/{}?max-keys=5&fetch-owner=true&continuation-token=",
        "/{}?versions&list-versions=1",
        "/{}?uploads&max-keys=1",
        "/{}?versioning&withUpdatedAt=true",
        "/{}/a?v=2&policy=1",
        "/{}/a?tagging&_=1",
    ],
)
def test_a_read_ignores_unknown_parameters(raw, bucket, target):
    raw("PUT", f"/{bucket}/a", b"content")
    assert raw("GET", target.format(bucket)).status == 200


def test_no_subresource_is_answered_with_a_listing_or_an_object(raw, bucket):
    raw("PUT", f"/{bucket}/a", b"the content")
    model = botocore.session.Session().get_service_model("s3")  # a client changes the URIs in its own model
    reads = [
        each.http for each in map(model.operation_model, model.operation_names) if each.http["method"] == "GET"
    ]
    targets = [each["requestUri"] for each in reads if "?" in each["requestUri"]]
    targets += [f"/{{Bucket}}?{name}" for name in MINIO_SUBRESOURCES] + ["/{Bucket}/{Key+}?lambdaArn=a"]
    targets.remove("/{Bucket}?list-type=2")
    for target in targets:
        body = raw("GET", target.replace("{Bucket}", bucket).replace("{Key+}", "a")).body
        assert b"ListBucketResult" not in body, target
        assert b"the content" not in body, target
    for target in ("/?events=a", f"/{bucket}?list-type=2&inventory", f"/{bucket}/a?tagging&retention"):
        assert error_of(raw("GET", target)) == NOT_IMPLEMENTED


def test_a_write_refuses_unknown_parameters(raw, bucket):
    assert error_of(raw("DELETE", f"/{bucket}?unknown")) == NOT_IMPLEMENTED
    assert raw("PUT", f"/{bucket}/a?x-id=PutObject&_=1&response-content-type=a%2Fb", b"content").status == 200
    assert error_of(raw.send("POST", f"/{bucket}?Cache-Control=a", *form_request({}))) == NOT_IMPLEMENTED
    for method in ("PUT", "DELETE"):
        assert error_of(raw(method, f"/{bucket}/a?unknown", b"")) == NOT_IMPLEMENTED
    assert raw("GET", f"/{bucket}/a").body == b"content"


def presigned(daemon, method, target):
    request = AWSRequest(method, s3_endpoint(daemon) + target)
    botocore.auth.S3SigV4QueryAuth(Credentials("alice", daemon.keys["alice"]), "s3", "auto").add_auth(request)
    return target_of(request.url)


def test_a_presigned_upload_honors_the_headers_in_its_query(daemon, raw, bucket):
    """Version 2 of the JavaScript SDK presigns this way."""
    md5 = base64.b64encode(hashlib.md5(b"content").digest())
    query = {"Content-Type": "image/png", "Cache-Control": "max-age=60", "Content-MD5": md5, "Content-Length": 7}
    target = presigned(daemon, "PUT", f"/{bucket}/a?{urlencode(query)}")
    assert error_of(raw.send("PUT", target, b"CONTENT")) == (400, "BadDigest")
    assert error_of(raw.send("PUT", target, b"other content")) == (400, "InvalidArgument")
    other = base64.b64encode(hashlib.md5(b"CONTENT").digest()).decode()
    assert error_of(raw.send("PUT", target, b"CONTENT", {"Content-MD5": other})) == (400, "InvalidArgument")
    assert raw.send("PUT", target, b"content", {"Content-Type": "text/html"}).status == 200
    stored = raw("HEAD", f"/{bucket}/a")
    assert (stored["content-type"], stored["cache-control"]) == ("image/png", "max-age=60")


def test_a_version_2_url_can_have_harmless_parameters(daemon, raw, bucket):
    sign, where = s3_client(daemon, signature_version="s3").generate_presigned_url, {"Bucket": bucket, "Key": "a"}
    upload = target_of(sign("put_object", where | {"ContentType": "a/b"})).replace("content-type", "Content-Type")
    assert raw.send("PUT", upload + "&Cache-Control=no-store", b"content", {"Content-Type": "a/b"}).status == 200
    download = target_of(sign("get_object", where))
    assert raw.send("GET", download + "&v=2")["cache-control"] == "no-store"
    for name in ("attributes", "retention", "legal-hold"):
        assert error_of(raw.send("GET", f"{download}&{name}")) == (403, "AccessDenied")


def test_the_event_stream_is_refused_by_name(raw, bucket, monkeypatch):
    """MinIO's SDKs sign the values of a repeated parameter in the order in which they send them."""
    monkeypatch.setattr(botocore.auth.SigV4Auth, "canonical_query_string", lambda *_: "events=b&events=a")
    answer = raw("GET", f"/{bucket}?events=b&events=a")
    assert (error_of(answer), b"callfs watch" in answer.body) == (NOT_IMPLEMENTED, True)


def test_mc_gets_the_tags_with_the_object(raw, bucket):
    raw("PUT", f"/{bucket}/a", b"content", {"x-amz-tagging": "a=b+c"})
    assert raw("GET", f"/{bucket}/a", None, {"x-amz-tagging-directive": "ACCESS"})["x-amz-tagging"] == "a=b%20c"
    assert raw("GET", f"/{bucket}/a").get("x-amz-tagging") is None


def test_a_publication_does_not_include_the_tags(daemon, s3_admin):
    bucket = new_bucket(s3_admin, ACL="public-read")
    s3_admin.put_object(Bucket=bucket, Key="a", Tagging="a=b", ACL="public-read")
    for stranger in (RawS3(daemon, "bob"), RawS3(daemon, None)):
        answer = stranger("GET", f"/{bucket}/a", None, {"x-amz-tagging-directive": "ACCESS"})
        assert (answer.status, answer.get("x-amz-tagging")) == (200, None)
        assert listed_metadata(stranger("GET", f"/{bucket}?list-type=2&metadata=true")) == ({}, None)


def listed_metadata(answer):
    (entry,) = [each for each in ElementTree.fromstring(answer.body) if each.find("{*}Key") is not None]
    found = {each.tag.partition("}")[2]: each.text for each in entry.findall("{*}UserMetadata/*")}
    return found, entry.findtext("{*}UserTags")


@pytest.mark.parametrize("listing", ["list-type=2", "versions"])
def test_a_listing_with_metadata_shows_it_only_to_readers(daemon, alice, raw, bucket, listing):
    headers = {
        "Content-Type": "a/b",
        "Cache-Control": "private",
        "x-amz-meta-mc-attrs": "<1>",
        "x-amz-tagging": "a=b",
    }
    raw("PUT", f"/{bucket}/a", b"content", headers)
    target, bob = f"/{bucket}?{listing}&metadata=true", RawS3(daemon, "bob")
    call(alice, "PATCH", f"/v1/grants/{bucket}", grants={"user:bob": "read"})
    expected = {"content-type": "a/b", "cache-control": "private", "X-Amz-Meta-Mc-Attrs": "<1>"}
    assert listed_metadata(bob("GET", target)) == (expected, "a=b")
    assert listed_metadata(bob("GET", f"/{bucket}?{listing}")) == ({}, None)
    assert alice.patch(f"/{bucket}/a", mode="0600").status == 200
    assert listed_metadata(bob("GET", target)) == ({"content-type": "a/b"}, None)


@pytest.mark.parametrize("listing", ["list-type=2", "versions"])
def test_a_listing_shows_no_metadata_of_a_directory_on_the_way(daemon, alice, raw, bucket, listing):
    raw("PUT", f"/{bucket}/d/", b"", {"x-amz-meta-a": "the-value", "x-amz-tagging": "a=the-value"})
    raw("PUT", f"/{bucket}/d/shared/a", b"")
    call(alice, "PATCH", f"/v1/grants/{bucket}/d/shared", grants={"user:bob": "read"})
    for start in ("prefix=d%2F", "prefix=d", "prefix="):
        target = f"/{bucket}?{listing}&metadata=true&{start}"
        assert b"the-value" in raw("GET", target).body
        body = RawS3(daemon, "bob")("GET", target).body
        assert (b"d/shared/a" in body, b"the-value" in body) == (True, False)
