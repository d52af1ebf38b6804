"""The CORS rules of a bucket."""

import pytest

from tests.support.s3_api import RawS3, error_of, new_bucket, refused, s3_client, target_of

APP = "https://app.example.org"
RULES = [
    {
        "ID": "app",
        "AllowedOrigins": ["https://*.example.org"],
        "AllowedMethods": ["GET", "PUT"],
        "AllowedHeaders": ["Content-Type", "x-amz-*"],
        "ExposeHeaders": ["ETag"],
        "MaxAgeSeconds": 600,
    },
    {"AllowedOrigins": ["*"], "AllowedMethods": ["HEAD"]},
]


@pytest.fixture
def shared(s3, bucket):
    s3.put_bucket_cors(Bucket=bucket, CORSConfiguration={"CORSRules": RULES})
    return bucket


def cors_headers(answer):
    return {
        name.removeprefix("access-control-"): value for name, value in answer.headers if "access-control" in name
    }


def preflight(raw, target, origin=APP, method="PUT", headers=""):
    asked = {"Origin": origin, "Access-Control-Request-Method": method, "Access-Control-Request-Headers": headers}
    return raw.send("OPTIONS", target, None, asked)


def test_put_get_and_delete(s3, raw, shared):
    assert s3.get_bucket_cors(Bucket=shared)["CORSRules"] == RULES
    s3.delete_bucket_cors(Bucket=shared)
    with refused(404, "NoSuchCORSConfiguration"):
        s3.get_bucket_cors(Bucket=shared)
    assert (
        error_of(preflight(raw, f"/{shared}/a")) == error_of(preflight(raw, "/missing")) == (403, "AccessForbidden")
    )


def test_rules_need_permissions(s3_bob, shared):
    with refused(403, "AccessDenied"):
        s3_bob.get_bucket_cors(Bucket=shared)
    with refused(403, "AccessDenied"):
        s3_bob.put_bucket_cors(Bucket=shared, CORSConfiguration={"CORSRules": RULES})
    with refused(403, "AccessDenied"):
        s3_bob.delete_bucket_cors(Bucket=shared)


def test_invalid_rules(s3, bucket):
    for rules, code in [
        ([], "MalformedXML"),
        (RULES * 51, "MalformedXML"),
        ([RULES[0] | {"AllowedOrigins": []}], "MalformedXML"),
        ([RULES[0] | {"AllowedMethods": ["PATCH"]}], "InvalidRequest"),
        ([RULES[0] | {"AllowedOrigins": ["*.*"]}], "InvalidRequest"),
        ([RULES[0] | {"ExposeHeaders": ["a\nb"]}], "InvalidRequest"),
    ]:
        with refused(400, code):
            s3.put_bucket_cors(Bucket=bucket, CORSConfiguration={"CORSRules": rules})


def test_preflight(s3, raw, shared):
    target = target_of(s3.generate_presigned_url("put_object", {"Bucket": shared, "Key": "a"}))
    answer = preflight(raw, target, headers="content-type,X-Amz-Date")
    assert answer.status == 200
    assert cors_headers(answer) == {
        "allow-origin": APP,
        "allow-credentials": "true",
        "allow-methods": "GET, PUT",
        "allow-headers": "content-type, x-amz-date",
        "expose-headers": "ETag",
        "max-age": "600",
    }
    assert cors_headers(preflight(raw, target, "null", "HEAD")) == {"allow-origin": "*", "allow-methods": "HEAD"}
    for change in (
        {"origin": f"{APP}.test"},
        {"origin": "http://a.example.org"},
        {"method": "POST"},
        {"headers": "range"},
    ):
        answer = preflight(raw, target, **change)
        assert (error_of(answer), cors_headers(answer)) == ((403, "AccessForbidden"), {})
    assert (
        error_of(preflight(raw, target, origin=""))
        == error_of(preflight(raw, target, method=""))
        == (400, "BadRequest")
    )


def test_responses_and_errors(raw, shared):
    stored = raw("PUT", f"/{shared}/a", b"content", {"Origin": APP})
    missing = raw("GET", f"/{shared}/b", None, {"Origin": APP})
    unsigned = raw.send("GET", f"/{shared}/a", None, {"Origin": APP})
    for answer, status in ((stored, 200), (missing, 404), (unsigned, 403)):
        assert (answer.status, answer["Access-Control-Allow-Origin"]) == (status, APP)
    other = raw("GET", f"/{shared}/a", None, {"Origin": "https://other.test"})
    assert (other.status, cors_headers(other), "Origin" in other["Vary"]) == (200, {}, True)


@pytest.mark.parametrize("allowed", ["*", APP])
def test_default_origins(start_s3, allowed):
    """The default allows every request without credentials, until the bucket has its own rules."""
    daemon = start_s3({"s3": {"default_cors_origins": [allowed]}})
    s3, raw = s3_client(daemon), RawS3(daemon)
    bucket = new_bucket(s3)
    asked = cors_headers(preflight(raw, f"/{bucket}/a", method="DELETE", headers="x-any"))
    assert (asked["allow-origin"], asked["allow-headers"]) == (allowed, "x-any")
    assert "allow-credentials" not in asked
    refusal = raw.send("PUT", f"/{bucket}/a", b"", {"Origin": APP})
    for answer in (
        refusal,
        raw("PUT", f"/{bucket}/a", b"", {"Origin": APP}),
        raw("GET", "/gone", None, {"Origin": APP}),
    ):
        found = cors_headers(answer)
        assert (found["allow-origin"], found["expose-headers"]) == (allowed, "ETag, *")
        assert "allow-credentials" not in found
    assert refusal.status == 403
    assert preflight(raw, f"/{bucket}/a", "https://other.test").status == (200 if allowed == "*" else 403)
    with refused(404, "NoSuchCORSConfiguration"):
        s3.get_bucket_cors(Bucket=bucket)
    s3.put_bucket_cors(Bucket=bucket, CORSConfiguration={"CORSRules": RULES})
    assert preflight(raw, f"/{bucket}/a", method="DELETE").status == 403
