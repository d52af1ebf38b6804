"""Signatures in headers and presigned URLs. botocore signs all requests."""

import re
import time
from datetime import UTC, datetime, timedelta

import botocore.auth
import pytest
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from tests.acceptance.s3_api.conftest import DOMAIN
from tests.support.s3_api import RawS3, error_of, form_request, refused, s3_client, s3_endpoint, target_of

V2, V4 = "s3", "s3v4"
VERSIONS = pytest.mark.parametrize("version", [V2, V4])
ODD_KEY = "a b/+&=?%41é~*'()!.txt"
MISMATCH, DENIED = (403, "SignatureDoesNotMatch"), (403, "AccessDenied")


@pytest.fixture
def presign(daemon, bucket):
    def presign(version, operation, seconds=60, **parameters):
        client = s3_client(daemon, signature_version=version)
        return target_of(client.generate_presigned_url(operation, {"Bucket": bucket, **parameters}, seconds))

    return presign


def shift_clock(monkeypatch, seconds):
    """Make botocore sign with a wrong time."""
    then = datetime.now(UTC).replace(tzinfo=None) + timedelta(seconds=seconds)
    monkeypatch.setattr(botocore.auth, "get_current_datetime", lambda *_: then)
    date = time.strftime("%a, %d %b %Y %H:%M:%S +0000", then.timetuple())
    monkeypatch.setattr(botocore.auth.HmacV1Auth, "_get_date", lambda _: date)


@VERSIONS
def test_header_signatures(daemon, bucket, version):
    client = s3_client(daemon, signature_version=version, region_name="any-region-1")
    client.put_object(Bucket=bucket, Key=ODD_KEY, Body=b"content", Metadata={"a": "x,  y"}, ContentType="a/b")
    found = client.get_object(Bucket=bucket, Key=ODD_KEY, ResponseContentDisposition='inline; filename="é+&.txt"')
    assert (found["Body"].read(), found["Metadata"]) == (b"content", {"a": "x,  y"})
    assert client.list_objects_v2(Bucket=bucket, Prefix="a b/+")["KeyCount"] == 1
    assert client.get_bucket_acl(Bucket=bucket)["Owner"]["ID"] == "alice"
    assert client.list_buckets()["Buckets"]


@VERSIONS
def test_wrong_credentials(daemon, bucket, version):
    with refused(*MISMATCH):
        s3_client(daemon, ("alice", daemon.keys["bob"]), signature_version=version).list_buckets()
    for signer in (("nobody", "secret"), ("internal-proxy", daemon.internal_secret), ("CFS3" + "0" * 16, "secret")):
        with refused(403, "InvalidAccessKeyId"):
            s3_client(daemon, signer, signature_version=version).list_buckets()


@VERSIONS
def test_clock_skew(daemon, monkeypatch, version):
    client = s3_client(daemon, signature_version=version)
    for sign in (1, -1):
        shift_clock(monkeypatch, sign * 14 * 60)
        client.list_buckets()
        shift_clock(monkeypatch, sign * 16 * 60)
        with refused(403, "RequestTimeTooSkewed"):
            client.list_buckets()


def test_a_signature_covers_the_whole_request(raw, bucket):
    target = f"/{bucket}/a?x-id=PutObject"
    headers = raw.sign("PUT", target, b"content", {"x-amz-meta-a": "1"})
    assert error_of(raw.send("DELETE", target, b"content", headers)) == MISMATCH
    assert error_of(raw.send("PUT", target.replace("/a?", "/b?"), b"content", headers)) == MISMATCH
    assert error_of(raw.send("PUT", target + "&tagging", b"content", headers)) == MISMATCH
    for change in ({"x-amz-meta-a": "2"}, {"Host": "other"}, {"x-amz-content-sha256": "UNSIGNED-PAYLOAD"}):
        changed = {name: value for name, value in headers.items() if name.lower() not in change} | change
        assert error_of(raw.send("PUT", target, b"content", changed)) == MISMATCH
    assert error_of(raw.send("PUT", "http://other" + target, b"content", headers)) == MISMATCH
    assert error_of(raw.send("PUT", target, b"CONTENT", headers)) == (400, "XAmzContentSHA256Mismatch")
    assert raw("HEAD", f"/{bucket}/a").status == 404
    assert raw.send("PUT", target, b"content", headers).status == 200


def test_other_spellings_of_a_signed_request(raw, bucket):
    assert raw("PUT", f"/{bucket}/a(1)", b"content").status == 200
    headers = raw.sign("GET", f"/{bucket}/a%281%29?a=x%20y&b=", headers={"x-amz-meta-a": "1,2, 3"})
    headers |= {
        "Authorization": headers["Authorization"].replace(", ", ","),
        "x-amz-meta-a": "1",
        "X-Amz-Meta-A": "2,  3",
    }
    assert raw.send("GET", f"/{bucket}/%61(1)?b&a=x+y", None, headers).body == b"content"
    assert raw("GET", f"/{bucket}/a(1)", headers={"Date": "replaced by botocore"}).body == b"content"


@pytest.mark.parametrize("signer", [botocore.auth.HmacV1Auth, botocore.auth.S3SigV4Auth])
def test_virtual_hosts(daemon, s3, raw, bucket, signer):
    s3.put_object(Bucket=bucket, Key="a", Body=b"content")
    request = AWSRequest(
        "GET", f"{s3_endpoint(daemon)}/a", {"Host": f"{bucket}.{DOMAIN}"}, auth_path=f"/{bucket}/a"
    )
    signer(Credentials("alice", daemon.keys["alice"]), "s3", "us-east-1").add_auth(request)
    assert raw.send("GET", "/a", None, dict(request.headers)).body == b"content"
    assert error_of(raw.send("GET", "/a", None, dict(request.headers) | {"Host": f"other.{DOMAIN}"})) == MISMATCH


@pytest.mark.parametrize(
    ("header", "pattern", "replacement", "expected"),
    [
        ("Authorization", "Signature=.*", "", (400, "AuthorizationHeaderMalformed")),
        ("Authorization", "aws4_request", "other", (400, "AuthorizationHeaderMalformed")),
        ("Authorization", "/s3/", "/ec2/", (400, "AuthorizationHeaderMalformed")),
        ("Authorization", "/[0-9]{8}/", "/20200101/", (400, "AuthorizationHeaderMalformed")),
        ("Authorization", "/s3/", "/sts/", (501, "NotImplemented")),
        ("Authorization", "HMAC", "ECDSA-P256", (400, "InvalidRequest")),
        ("Authorization", "=host;", "=", DENIED),
        ("Authorization", "=host;", "=host;host;", (400, "InvalidArgument")),
        ("Authorization", ".+", "Bearer key", (400, "InvalidArgument")),
        ("Authorization", ".+", "AWS alice", (400, "InvalidArgument")),
        ("Authorization", ".+", "", DENIED),
        ("X-Amz-Date", ".+", "yesterday", DENIED),
        ("X-Amz-Date", ".+", "20261340T000000Z", DENIED),
        ("X-Amz-Content-SHA256", ".+", None, (400, "InvalidRequest")),
    ],
)
def test_malformed_headers(raw, header, pattern, replacement, expected):
    headers = raw.sign("GET", "/")
    value = headers.pop(header)
    if replacement is not None:
        headers[header] = re.sub(pattern, replacement, value)
    assert error_of(raw.send("GET", "/", None, headers)) == expected


def test_session_tokens_are_refused(raw):
    assert error_of(raw("GET", "/?X-Amz-Security-Token=token")) == (400, "InvalidToken")


@VERSIONS
def test_presigned_urls(raw, s3, bucket, presign, version):
    target = presign(version, "put_object", Key=ODD_KEY, ContentType="a/b", Metadata={"a": "1"})
    headers = {"Content-Type": "a/b"} | ({"x-amz-meta-a": "1"} if version == V4 else {})
    assert error_of(raw.send("PUT", target, b"content", headers | {"Content-Type": "text/html"})) == MISMATCH
    assert raw.send("PUT", target, b"content", headers).status == 200
    answer = raw.send("GET", presign(version, "get_object", Key=ODD_KEY, ResponseContentType="c/d"))
    assert (answer.body, answer["Content-Type"], answer["x-amz-meta-a"]) == (b"content", "c/d", "1")
    assert error_of(raw.send("DELETE", presign(version, "get_object", Key=ODD_KEY))) == MISMATCH


@VERSIONS
def test_an_upload_url_cannot_copy(raw, s3, bucket, presign, version):
    s3.put_object(Bucket=bucket, Key="secret", Body=b"content")
    target = presign(version, "put_object", Key="a")
    assert raw.send("PUT", target, b"", {"x-amz-copy-source": f"/{bucket}/secret"}).status == 403
    assert raw.send("PUT", f"{target}&x-amz-copy-source=/{bucket}/secret", b"").status == 403
    assert raw("HEAD", f"/{bucket}/a").status == 404


@VERSIONS
def test_expired_urls(raw, presign, version):
    answer = raw.send("GET", presign(version, "get_object", 0, Key="a"))
    assert (error_of(answer), b"Request has expired" in answer.body) == (DENIED, True)
    assert raw.send("GET", presign(version, "get_object", 7 * 86_400, Key="a")).status == 404
    too_long = raw.send("GET", presign(version, "get_object", 8 * 86_400, Key="a"))
    assert error_of(too_long) == (DENIED if version == V2 else (400, "AuthorizationQueryParametersError"))


def test_a_url_is_valid_from_its_date(raw, presign, monkeypatch):
    shift_clock(monkeypatch, -3600)
    assert raw.send("GET", presign(V4, "get_object", 7200, Key="a")).status == 404
    shift_clock(monkeypatch, 3600)
    assert error_of(raw.send("GET", presign(V4, "get_object", Key="a"))) == DENIED


@VERSIONS
def test_incomplete_and_doubly_signed_urls(raw, presign, version):
    path, _, query = presign(version, "get_object", Key="a").partition("?")
    for missing in query.split("&"):
        answer = raw.send("GET", f"{path}?{query.replace(missing, '')}")
        assert error_of(answer) == (DENIED if version == V2 else (400, "AuthorizationQueryParametersError"))
    assert error_of(raw("GET", f"{path}?{query}")) == (400, "InvalidArgument")


def test_version_2_urls_cannot_use_unsigned_parameters(raw, s3, bucket, presign):
    s3.put_object(Bucket=bucket, Key="a", Body=b"content")
    body = b"<LegalHold><Status>ON</Status></LegalHold>"
    assert error_of(raw.send("PUT", presign(V2, "put_object", Key="a") + "&legal-hold", body)) == DENIED
    for operation in ("list_objects", "list_objects_v2", "list_object_versions", "list_multipart_uploads"):
        assert error_of(raw.send("GET", presign(V2, operation))) == DENIED
    assert raw.send("GET", presign(V4, "list_objects")).status == 200
    target = presign(V2, "get_object", Key="a", ResponseContentType="a/b", VersionId="null")
    assert raw.send("GET", target).status == 200
    merged = target.replace("&versionId=null", "").replace("a%2Fb", "a%2Fb%26versionId%3Dnull")
    assert error_of(raw.send("GET", merged)) == DENIED


@pytest.mark.parametrize(
    ("query", "status"),
    [
        ("x-amz-meta-a=1&x-amz-checksum-crc32=AAAAAA%3D%3D&x-amz-sdk-checksum-algorithm=CRC32", 200),
        ("x-amz-checksum-crc32=BBBBBA%3D%3D&x-amz-sdk-checksum-algorithm=CRC32", 400),
        ("x-amz-meta-a=1%0D%0Ab", 400),
    ],
)
def test_headers_in_the_query(daemon, raw, bucket, query, status):
    """The JavaScript SDK presigns this way."""
    url = f"{s3_endpoint(daemon)}/{bucket}/a?X-Amz-Content-Sha256=UNSIGNED-PAYLOAD&{query}"
    request = AWSRequest("PUT", url)
    botocore.auth.S3SigV4QueryAuth(Credentials("alice", daemon.keys["alice"]), "s3", "auto").add_auth(request)
    assert raw.send("PUT", target_of(request.url), b"content").status == status
    assert raw("HEAD", f"/{bucket}/a").get("x-amz-meta-a") == ("1" if status == 200 else None)


def test_version_2_can_be_disabled_and_failures_are_limited(start_s3):
    daemon = start_s3({"s3": {"signature_v2": False}, "limits": {"auth_failures": 2}})
    old, raw = s3_client(daemon, signature_version=V2), RawS3(daemon)
    with refused(400, "InvalidRequest"):
        old.list_buckets()
    url = old.generate_presigned_url("get_object", {"Bucket": "b", "Key": "a"})
    assert error_of(raw.send("GET", target_of(url))) == (400, "InvalidRequest")
    form = form_request(old.generate_presigned_post("b", "a")["fields"])
    assert error_of(raw.send("POST", "/b", *form)) == (400, "InvalidRequest")

    assert error_of(RawS3(daemon, ("alice", "wrong"))("GET", "/")) == MISMATCH
    assert error_of(RawS3(daemon, ("nobody", "wrong"))("GET", "/")) == (403, "InvalidAccessKeyId")
    assert error_of(RawS3(daemon, ("alice", "wrong"))("GET", "/")) == (503, "SlowDown")
    assert raw("GET", "/").status == 200
