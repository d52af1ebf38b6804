"""Damaged requests to a daemon get a well-formed S3 error, and change nothing. All runs are seeded."""

import re
from contextlib import closing
from random import Random

import botocore.auth
import pytest
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from tests import tiers
from tests.support.mutation import mutate
from tests.support.s3_api import RawS3, error_of, form_request, s3_client, s3_endpoint, target_of

ROUNDS = tiers.sized(150, 1000)
FORGER = ("alice", "not her secret")

DOCUMENTS = {
    "PUT /{}?cors": "<CORSConfiguration><CORSRule><AllowedOrigin>*</AllowedOrigin>"
    "<AllowedMethod>GET</AllowedMethod><ExposeHeader>ETag</ExposeHeader>"
    "<MaxAgeSeconds>1</MaxAgeSeconds></CORSRule></CORSConfiguration>",
    "PUT /{}?tagging": "<Tagging><TagSet><Tag><Key>name</Key><Value>value</Value></Tag></TagSet></Tagging>",
    "PUT /{}?versioning": "<VersioningConfiguration><Status>Suspended</Status></VersioningConfiguration>",
    "PUT /{}?lifecycle": "<LifecycleConfiguration><Rule><Status>Disabled</Status><Filter><Prefix>a</Prefix>"
    "</Filter><Expiration><Date>2030-01-01T00:00:00Z</Date></Expiration></Rule></LifecycleConfiguration>",
    "POST /{}?delete": "<Delete><Object><Key>a/b</Key><VersionId>null</VersionId></Object>"
    "<Quiet>true</Quiet></Delete>",
}


def mutate_text(random, text, forbidden):
    """Damage a part of a request's head, but keep it valid HTTP."""
    return re.sub(forbidden, "", mutate(random, text.encode()).decode("latin-1"))


def assert_refused(answer, request):
    status, code = error_of(answer)
    assert 400 <= status < 500 or code == "NotImplemented", (request, answer.body)
    assert code


@pytest.mark.parametrize(
    "signer",
    [
        botocore.auth.S3SigV4Auth,
        botocore.auth.S3SigV4QueryAuth,
        botocore.auth.HmacV1Auth,
        botocore.auth.HmacV1QueryAuth,
    ],
)
def test_signatures(daemon, raw, alice, bucket, signer):
    random = Random(signer.__name__)
    request = AWSRequest(
        "PUT", f"{s3_endpoint(daemon)}/{bucket}/a%20b?partNumber=1&uploadId=1", {"x-amz-meta-a": "1"}
    )
    arguments = ("s3", "us-east-1") if "V4" in signer.__name__ else ()
    signer(Credentials(*FORGER), *arguments).add_auth(request)
    with closing(raw.http.twin()) as client:
        for _ in range(ROUNDS * 3):
            target, headers = target_of(request.url)[1:], dict(request.headers)
            name = random.choice([None, *headers] if "Authorization" in headers else [None])
            if name is None:
                target = mutate_text(random, target, "[\x00-\x20#\x7f]")
            else:
                headers[name] = mutate_text(random, headers[name], "[\x00-\x08\x0a-\x1f\x7f]")
            assert_refused(client.request("PUT", "/" + target, b"", headers), (target, headers))
    assert alice.names(f"/{bucket}") == []


@pytest.mark.parametrize("version", ["s3", "s3v4"])
def test_forms(daemon, raw, alice, bucket, version):
    random = Random(version)
    fields = s3_client(daemon, FORGER, signature_version=version).generate_presigned_post(bucket, "a")["fields"]
    for _ in range(ROUNDS):
        name = random.choice(sorted(fields))
        body, headers = form_request(fields | {name: mutate(random, fields[name].encode()).decode("latin-1")})
        body = random.choice((body, mutate(random, body)))
        assert_refused(raw.send("POST", f"/{bucket}", body, headers), body)
    assert alice.names(f"/{bucket}") == []


def test_the_fields_of_a_valid_form(s3, raw, alice, bucket):
    """A policy can let the holder choose any value, which is then either stored or refused."""
    random = Random(1)
    values = {
        "Content-Type": "text/plain; charset=utf-8",
        "Content-Disposition": 'inline; filename="${filename}"',
        "Content-MD5": "mgNkuembtIDdJeHwKEyFVQ==",
        "x-amz-meta-a": "value",
        "success_action_redirect": "https://app.test/?a=1",
        "tagging": DOCUMENTS["PUT /{}?tagging"],
    }
    conditions = [["starts-with", f"${name}", ""] for name in values]
    fields = s3.generate_presigned_post(bucket, "${filename}", Conditions=conditions)["fields"]
    stored = set()
    for number in range(ROUNDS):
        name = random.choice(sorted(values))
        changed = {"key": str(number), name: mutate(random, values[name].encode()).decode("latin-1")}
        answer = raw.send("POST", f"/{bucket}", *form_request(fields | changed))
        if answer.status in (204, 303):
            stored.add(str(number))
            assert raw("GET", f"/{bucket}/{number}").body == b"content", changed
        else:
            assert_refused(answer, changed)
    assert {
        each["Key"]
        for page in s3.get_paginator("list_objects_v2").paginate(Bucket=bucket)
        for each in page["Contents"]
    } == stored


@pytest.mark.parametrize("operation", DOCUMENTS)
def test_xml_documents(raw, bucket, operation):
    """Half of the damage is confined to one value, so that it gets past the XML parser."""
    random, (method, target) = Random(operation), operation.format(bucket).split()
    document = DOCUMENTS[operation].encode()
    assert raw(method, target, document).status in (200, 204)
    for _ in range(ROUNDS):
        start, end = random.choice([each.span() for each in re.finditer(rb"(?<=>)[^<]+", document)])
        body = random.choice(
            (mutate(random, document), document[:start] + mutate(random, document[start:end]) + document[end:])
        )
        answer = raw(method, target, body)
        if answer.status not in (200, 204):
            assert_refused(answer, body)


@pytest.mark.parametrize(
    "request_line", [*DOCUMENTS, "POST /{}/key?uploadId=UPLOAD", "PUT /{}/key?tagging", "PUT /{}/key?acl"]
)
def test_a_body_is_not_parsed_for_a_user_without_access(daemon, s3, bucket, request_line):
    s3.put_object(Bucket=bucket, Key="key")
    upload_id = s3.create_multipart_upload(Bucket=bucket, Key="key")["UploadId"]
    method, target = request_line.format(bucket).replace("UPLOAD", upload_id).split()
    assert error_of(RawS3(daemon, "bob")(method, target, b"<not XML")) == (403, "AccessDenied")


def test_huge_tags_and_values_are_refused_in_little_memory(start_s3):
    daemon = start_s3()
    raw, attributes = RawS3(daemon), b"".join(b' a%x=""' % number for number in range(700_000))
    assert raw("PUT", "/bucket").status == 200
    for content in (b"<Object%s/>" % attributes, b"<Object><Key>%s</Key></Object>" % (b'"' * 8_000_000)):
        daemon.forget_peak()
        before = daemon.resident_bytes()
        assert error_of(raw("POST", "/bucket?delete", b"<Delete>%s</Delete>" % content)) == (400, "MalformedXML")
        assert daemon.resident_bytes(peak=True) - before < 48 * 1024**2


def test_the_largest_batch_delete_is_accepted(raw, bucket):
    objects = "".join(f"\n    <Object><Key>{number:04}{'&quot;' * 1020}</Key></Object>" for number in range(1000))
    answer = raw("POST", f"/{bucket}?delete", f"<Delete>{objects}</Delete>".encode())
    assert answer.body.count(b"<Deleted>") == 1000
