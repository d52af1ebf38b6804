"""
Send the same seeded requests to the real MinIO and to CallFS, and compare the results.

To repeat a seed or to try new ones, set ``CALLFS_MODEL_SEEDS`` to ``SEED`` or ``FIRST:COUNT``.
"""

import os
import re
import secrets
from typing import NamedTuple

import pytest

from tests.support.s3_api import credentials_of, s3_address, s3_endpoint
from tests.support.s3_sequences import VERSIONING, Sequence, Server, Step

pytestmark = pytest.mark.full

STEPS = 80


class Difference(NamedTuple):
    """An intended difference. All but the reason are patterns: for a step's name, a field, and its two values."""

    step: str
    field: str
    minio: str
    callfs: str
    reason: str


INTENDED = [
    Difference("DeleteObjects", "Deleted/Key", ".*", "(.* )?/.*", "A result names its key as the client did."),
    Difference("suffix range", "status", "206", "200", "As in Amazon S3, an empty object has no last bytes."),
    Difference("ListObjectVersions", "DeleteMarker/Size", "[0 |]+", "", "Amazon's delete markers have no size."),
    Difference(
        "anonymous (Get|Head)Object", "status", "404.*", "403.*", "Amazon hides a missing key without ListBucket."
    ),
    Difference(
        "anonymous (Get|Head)Object", "status", "403.*", "404.*", "Amazon reports a missing key with ListBucket."
    ),
    Difference(
        "anonymous (Get|Head)Object", "x-amz-tagging-count", "[0-9]+", "", "As in Amazon S3, tags are not public."
    ),
    Difference("anonymous GetObjectTagging", "status", "404 NoSuchKey", "403 .*", "Visitors learn no names."),
    Difference(
        "CreateBucket again", "status", "409 .*", "200", "As in Amazon's default region, it can be repeated."
    ),
    Difference("unknown write parameter", "status", "200", "501 .*", "It might select another operation."),
    Difference("empty condition", "status", "200", "412 .*", "A mistake must not make a write unconditional."),
    Difference(
        "empty version to delete", "status", "204", "400 .*", "A mistake must not delete the current object."
    ),
    Difference("curl with a body", "status", "403 .*", "200", "MinIO assumes the hash of an empty body."),
    Difference("key below an object", "status", "200", "409 ObjectParentIsFile", "Keys are paths."),
    Difference("empty segment", "status", "400 XMinio.*", "400 InvalidArgument", "CallFS uses Amazon's codes."),
    Difference("malformed checksum", "status", "400 InvalidArgument", "400 InvalidRequest", "Amazon's code."),
    Difference("non-ASCII metadata", "x-amz-meta-a", "é", r"=\?UTF-8.*", "Amazon encodes it as in RFC 2047."),
    Difference(
        "non-ASCII metadata", "content-type", "binary/.*", "application/.*", "All front ends share this default."
    ),
    Difference("deleted keys", "CommonPrefixes/Prefix", "m/", "", "As in Amazon S3, they have no common prefix."),
    Difference("snowball", "status", "200", "501 .*", "CallFS does not extract archives."),
    Difference("anonymous writes", "status", "204", "(400|501) .*", "Only reads can be public."),
]

_OPEN_POLICY = (
    b'{"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Principal": "*", "Action": "s3:PutObject", '
    b'"Resource": "arn:aws:s3:::@bucket@/*"}]}'
)
DIVERGING = [
    Step("CreateBucket again", "PUT"),
    Step("PutObject", "PUT", "x", headers={"x-amz-meta-a": "é"}),
    Step("non-ASCII metadata", "HEAD", "x"),
    Step("suffix range", "GET", "x", headers={"Range": "bytes=-2"}),
    Step("malformed checksum", "PUT", "x", headers={"x-amz-checksum-sha256": "bad"}),
    Step("empty segment", "PUT", "y//z"),
    Step("key below an object", "PUT", "x/y"),
    Step("unknown write parameter", "PUT", "x", {"unknown": ""}),
    Step("empty condition", "PUT", "x", headers={"If-Match": ""}),
    Step("empty version to delete", "DELETE", "x", {"versionId": ""}),
    Step("curl with a body", "PUT", "x", body=b"content", signing="curl"),
    Step("PutBucketVersioning", "PUT", "", {"versioning": ""}, body=VERSIONING),
    Step("PutObject", "PUT", "m/1"),
    Step("DeleteObject", "DELETE", "m/1"),
    Step("deleted keys", "GET", "", {"delimiter": "/", "prefix": "m"}),
    Step("snowball", "PUT", "x.tar", headers={"x-amz-meta-snowball-auto-extract": "true"}, body=bytes(1024)),
    Step("anonymous writes", "PUT", "", {"policy": ""}, body=_OPEN_POLICY),
]
"""The steps that end each sequence, because the servers' contents differ after them."""


def explanation(step, *found):
    """Return the intended difference that matches a step's field and its two values, if there is one."""
    return next(
        (each for each in INTENDED if all(map(re.fullmatch, each[:4], (step.name, *found), strict=True))), None
    )


def compare(seed, servers):
    """Run a sequence, and return the intended differences that it has shown."""
    shown, steps = set(), [*Sequence(seed).build(STEPS), *DIVERGING]
    for number, step in enumerate(steps):
        theirs, ours = (server.run(number, step) for server in servers)
        for field in sorted(theirs.keys() | ours.keys()) if theirs["status"] == ours["status"] else ["status"]:
            values = theirs.get(field, ""), ours.get(field, "")
            if values[0] != values[1]:
                shown.add(explanation(step, field, *values))
                assert None not in shown, "\n".join(
                    [f"seed {seed}: MinIO and CallFS differ in {field} after the last step: {values}"]
                    + [f"@{index}@ {each}"[:300] for index, each in enumerate(steps[: number + 1])]
                )
    return shown


def test_mc_mirrors_in_both_directions(minio, mc, daemon, s3, bucket):
    theirs, back = minio.client(), f"{bucket}-back"
    mc.alias("minio", minio.endpoint, minio.access_key, minio.secret_key)
    mc.alias("callfs", s3_endpoint(daemon), *credentials_of(daemon, "alice"))
    mc("mb", f"minio/{bucket}", f"minio/{back}")
    attributes = {"ContentType": "a/b", "CacheControl": "no-store", "Metadata": {"color": "red"}}
    theirs.put_object(Bucket=bucket, Key="d/é", Body=b"content", Tagging="a=b+c", **attributes)
    for source, target in ((f"minio/{bucket}", f"callfs/{bucket}"), (f"callfs/{bucket}", f"minio/{back}")):
        mc("mirror", "--preserve", source, target)
        assert mc("diff", source, target) == ""
    for client, name in ((s3, bucket), (theirs, back)):
        assert attributes.items() <= client.head_object(Bucket=name, Key="d/é").items()
        assert client.get_object_tagging(Bucket=name, Key="d/é")["TagSet"] == [{"Key": "a", "Value": "b c"}]
    assert "not supported" in mc.run("watch", f"callfs/{bucket}").stderr
    assert "does not implement MinIO's admin API" in mc.run("admin", "info", "callfs").stderr


def test_only_the_intended_differences(minio, daemon):
    chosen = os.environ.get("CALLFS_MODEL_SEEDS")
    first, _, count = (chosen or "0:40").partition(":")
    shown = set()
    for seed in range(int(first), int(first) + int(count or 1)):
        bucket = f"seed-{seed}-{secrets.token_hex(4)}"
        theirs = Server(minio.address, (minio.access_key, minio.secret_key), bucket)
        shown |= compare(seed, (theirs, Server(s3_address(daemon), credentials_of(daemon, "carol"), bucket)))
    assert chosen or shown == set(INTENDED), f"these differences no longer occur: {set(INTENDED) - shown}"
