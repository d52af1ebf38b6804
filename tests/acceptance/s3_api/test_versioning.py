"""Versioned buckets, through S3 and the other front ends."""

import hashlib
import json
import random
import secrets
from datetime import UTC, datetime
from urllib.parse import urlsplit

import pytest
from botocore.exceptions import ClientError

from callfs import client as api
from tests.acceptance.test_permission_levels import call
from tests.support.daemon import WITH_HISTORY
from tests.support.s3_api import error_of, new_bucket, refused, s3_client


def set_versioning(s3, bucket, status="Enabled"):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": status})


@pytest.fixture
def versioned(s3, bucket):
    set_versioning(s3, bucket)
    return bucket


def put(s3, bucket, key="k", body=b"x", **options):
    return s3.put_object(Bucket=bucket, Key=key, Body=body, **options).get("VersionId")


def read(s3, bucket, key="k", **options):
    return s3.get_object(Bucket=bucket, Key=key, **options)["Body"].read()


def entries(page):
    found = page.get("Versions", []) + page.get("DeleteMarkers", [])
    return [(each["Key"], each["VersionId"], each["IsLatest"]) for each in found]


def listed(s3, bucket, size=1, **options):
    """Return the entries and common prefixes of all pages. Only pages of one entry preserve the order."""
    pages = s3.get_paginator("list_object_versions").paginate(
        Bucket=bucket, PaginationConfig={"PageSize": size}, **options
    )
    return [
        each for page in pages for each in entries(page) + [p["Prefix"] for p in page.get("CommonPrefixes", [])]
    ]


def test_configuration(s3, s3_bob, raw, bucket):
    assert "Status" not in s3.get_bucket_versioning(Bucket=bucket)
    for status in ("Suspended", "Enabled"):
        set_versioning(s3, bucket, status)
        assert s3.get_bucket_versioning(Bucket=bucket)["Status"] == status
    with refused(403, "AccessDenied"):
        s3_bob.get_bucket_versioning(Bucket=bucket)
    with refused(404, "NoSuchBucket"):
        set_versioning(s3, "no-such-bucket")
    for content, error in {
        "<Status>Disabled</Status>": (400, "MalformedXML"),
        "": (400, "IllegalVersioningConfigurationException"),
        "<Status>Enabled</Status><MfaDelete>Enabled</MfaDelete>": (501, "NotImplemented"),
    }.items():
        body = f"<VersioningConfiguration>{content}</VersioningConfiguration>".encode()
        assert error_of(raw("PUT", f"/{bucket}?versioning", body)) == error


def test_reading_copying_and_tagging_an_old_version(s3, versioned):
    large = random.Random(0).randbytes(200_000)
    old, new = put(s3, versioned, body=large, Metadata={"a": "1"}), put(s3, versioned, body=b"new")
    found = s3.get_object(Bucket=versioned, Key="k", VersionId=old, Range="bytes=5-9")
    assert (found["Body"].read(), found["VersionId"], found["Metadata"]) == (large[5:10], old, {"a": "1"})
    assert s3.head_object(Bucket=versioned, Key="k")["VersionId"] == new
    tags = [{"Key": "a", "Value": "b"}]
    assert (
        s3.put_object_tagging(Bucket=versioned, Key="k", VersionId=old, Tagging={"TagSet": tags})["VersionId"]
        == old
    )
    assert s3.get_object_tagging(Bucket=versioned, Key="k", VersionId=old)["TagSet"] == tags
    assert s3.get_object_tagging(Bucket=versioned, Key="k")["TagSet"] == []
    copy = s3.copy_object(Bucket=versioned, Key="k", CopySource={"Bucket": versioned, "Key": "k", "VersionId": old})
    assert (copy["CopySourceVersionId"], read(s3, versioned)) == (old, large)
    versions = s3.list_object_versions(Bucket=versioned)["Versions"]
    assert [each["VersionId"] for each in versions] == [copy["VersionId"], new, old]
    assert (versions[2]["ETag"], versions[2]["Size"]) == (f'"{hashlib.md5(large).hexdigest()}"', len(large))
    assert versions[2]["LastModified"] == found["LastModified"]
    with refused(404, "NoSuchVersion"):
        read(s3, versioned, "other", VersionId=old)
    with refused(400, "InvalidArgument"):
        read(s3, versioned, VersionId="../x")


def test_delete_markers(s3, raw, versioned):
    version = put(s3, versioned, "d/k")
    deleted = s3.delete_object(Bucket=versioned, Key="d/k")
    marker = deleted["VersionId"]
    assert deleted["DeleteMarker"]
    assert s3.list_objects_v2(Bucket=versioned)["KeyCount"] == 0
    for query, status in (("", 404), (f"?versionId={marker}", 405)):
        answer = raw("HEAD", f"/{versioned}/d/k{query}")
        assert (answer.status, answer["x-amz-delete-marker"]) == (status, "true")
    with refused(409, "BucketNotEmpty"):
        s3.delete_bucket(Bucket=versioned)
    with refused(412, "PreconditionFailed"):
        s3.delete_object(Bucket=versioned, Key="d/k", IfMatch="*")
    with refused(412, "PreconditionFailed"):
        s3.delete_object(Bucket=versioned, Key="d/k", VersionId=version, IfMatch='"other"')
    over = put(s3, versioned, "d/k", b"over", IfNoneMatch="*")
    assert s3.delete_object(Bucket=versioned, Key="d/k", VersionId=marker)["DeleteMarker"]
    assert "DeleteMarker" not in s3.delete_object(Bucket=versioned, Key="d/k", VersionId=over)
    assert read(s3, versioned, "d/k") == b"x"
    for _ in range(2):
        assert s3.delete_object(Bucket=versioned, Key="d/k", VersionId=version)["VersionId"] == version
    s3.delete_bucket(Bucket=versioned)


def test_null_versions(s3, bucket):
    assert put(s3, bucket, body=b"first") is None
    assert listed(s3, bucket) == [("k", "null", True)]
    set_versioning(s3, bucket)
    version = put(s3, bucket)
    assert read(s3, bucket, VersionId="null") == b"first"
    set_versioning(s3, bucket, "Suspended")
    put(s3, bucket, body=b"second")
    assert listed(s3, bucket) == [("k", "null", True), ("k", version, False)]
    assert s3.get_object(Bucket=bucket, Key="k", VersionId="null")["VersionId"] == "null"
    assert s3.delete_object(Bucket=bucket, Key="k")["VersionId"] == "null"
    s3.delete_object(Bucket=bucket, Key="k", VersionId="null")
    assert listed(s3, bucket) == [("k", version, True)]


def test_listing_matches_a_model_and_survives_deleting_each_page(s3, bucket):
    rng, model = random.Random(3), {}
    keys = ["a-b", "a.b", "a/b", "a/c/d", "a0", "b c", "é/+"]
    for key in keys[::2]:
        put(s3, bucket, key)
        model[key] = ["null"]
    set_versioning(s3, bucket)
    for key in rng.choices(keys, k=24):
        is_put = rng.random() < 0.7
        version = put(s3, bucket, key) if is_put else s3.delete_object(Bucket=bucket, Key=key)["VersionId"]
        model.setdefault(key, []).insert(0, version)
    expected = [(key, each, not index) for key in sorted(model) for index, each in enumerate(model[key])]
    assert listed(s3, bucket) == expected
    assert sorted(listed(s3, bucket, 4)) == sorted(expected)
    assert listed(s3, bucket, Prefix="a/", Delimiter="/") == [*(e for e in expected if e[0] == "a/b"), "a/c/"]
    assert listed(s3, bucket, 1000, Delimiter="/")[-2:] == ["a/", "é/"]
    assert sorted(listed(s3, bucket, 1000, KeyMarker="a0")) == sorted(each for each in expected if each[0] > "a0")
    deleted = []
    for page in s3.get_paginator("list_object_versions").paginate(Bucket=bucket, PaginationConfig={"PageSize": 2}):
        objects = [{"Key": key, "VersionId": version} for key, version, _ in entries(page)]
        deleted += s3.delete_objects(Bucket=bucket, Delete={"Objects": objects})["Deleted"]
    assert len(deleted) == len(expected)
    s3.delete_bucket(Bucket=bucket)


def test_versions_have_the_permissions_of_their_path(daemon, s3, s3_bob, alice, versioned):
    versions = {key: put(s3, versioned, key) for key in ("shared/k", "shared/private", "other/k")}
    call(alice, "PATCH", f"/v1/files/{versioned}/shared/private", mode="0600")
    with refused(403, "AccessDenied"):
        s3_bob.list_object_versions(Bucket=versioned)
    put(s3, versioned, "shared/", b"")
    call(alice, "PATCH", f"/v1/grants/{versioned}/shared", grants={"user:bob": "read"})
    for key in versions:
        s3.delete_object(Bucket=versioned, Key=key)
    assert read(s3_bob, versioned, "shared/k", VersionId=versions["shared/k"]) == b"x"
    for key in ("shared/private", "other/k"):
        with refused(403, "AccessDenied"):
            read(s3_bob, versioned, key, VersionId=versions[key])
    assert {key for key, *_ in listed(s3_bob, versioned, 1000)} == {"shared/", "shared/k", "shared/private"}
    scoped = call(alice, "POST", "/v1/keys", s3=True, path=f"/{versioned}/shared")
    limited = s3_client(daemon, (scoped["access_key_id"], scoped["key"]))
    assert {key for key, *_ in listed(limited, versioned, 1000)} == {"shared/", "shared/k", "shared/private"}
    with refused(403, "AccessDenied"):
        read(limited, versioned, "other/k", VersionId=versions["other/k"])


@pytest.fixture
def old(s3, alice, versioned):
    """The oldest of three versions of ``k``, in a bucket that has a trash and in which Bob has ``write``."""
    call(alice, "PATCH", f"/v1/grants/{versioned}", grants={"user:bob": "write"})
    call(alice, "PATCH", f"/v1/policy/{versioned}", history={"keep": 3600})
    oldest, *_ = [put(s3, versioned, body=body) for body in (b"old", b"newer", b"newest")]
    return oldest


def chmod(client, bucket, mode):
    assert client.patch(f"/{bucket}/k", mode=mode).status == 200


def delete_newest(s3, bucket):
    s3.delete_object(Bucket=bucket, Key="k", VersionId=listed(s3, bucket)[0][1])


def is_readable(s3, bucket, version):
    """Return whether a version of ``k`` can be read. All routes must agree."""
    named, part = {"Bucket": bucket, "Key": "k", "VersionId": version}, {"Bucket": bucket, "Key": "part"}
    part["UploadId"] = s3.create_multipart_upload(**part)["UploadId"]
    statuses = set()
    for request in (
        lambda: s3.get_object(**named)["Body"].read(),
        lambda: s3.head_object(**named),
        lambda: s3.get_object_attributes(**named, ObjectAttributes=["ETag"]),
        lambda: s3.get_object_tagging(**named),
        lambda: s3.put_object_tagging(**named, Tagging={"TagSet": []}),
        lambda: s3.copy_object(Bucket=bucket, Key="stolen", CopySource=named),
        lambda: s3.upload_part_copy(**part, PartNumber=1, CopySource=named),
    ):
        try:
            request()
            statuses.add(200)
        except ClientError as error:
            statuses.add(error.response["ResponseMetadata"]["HTTPStatusCode"])
    etags = {each["VersionId"]: each["ETag"] for each in s3.list_object_versions(Bucket=bucket)["Versions"]}
    has_digest = hashlib.md5(b"old").hexdigest() in etags[version]
    assert statuses == {200 if has_digest else 403}
    return has_digest


def test_a_version_is_as_private_as_its_file(s3, s3_bob, alice, bob, versioned, old):
    chmod(alice, versioned, "0600")
    assert (is_readable(s3, versioned, old), is_readable(s3_bob, versioned, old)) == (True, False)
    assert bob.get(f"/{versioned}/stolen").status == 403, "the owner's copy is private"
    assert alice.request("DELETE", f"/v1/files/{versioned}/stolen").status in (200, 204)
    chmod(alice, versioned, "0644")
    assert is_readable(s3_bob, versioned, old)


def test_a_version_that_was_overwritten_while_private_stays_private(s3, s3_bob, alice, versioned, old):
    chmod(alice, versioned, "0600")
    private = s3.put_object(Bucket=versioned, Key="k", Body=b"old")["VersionId"]
    put(s3, versioned)
    chmod(alice, versioned, "0644")
    assert (is_readable(s3_bob, versioned, old), is_readable(s3_bob, versioned, private)) == (True, False)


def test_a_version_stays_private_when_its_file_is_deleted_and_its_key_is_reused(s3, s3_bob, alice, versioned, old):
    call(alice, "PATCH", f"/v1/policy/{versioned}", history={"keep": 0})
    chmod(alice, versioned, "0600")
    newest = listed(s3, versioned)[0][1]
    marker = s3_bob.delete_object(Bucket=versioned, Key="k")["VersionId"]
    assert not is_readable(s3_bob, versioned, old)
    put(s3_bob, versioned)
    s3_bob.delete_object(Bucket=versioned, Key="k", VersionId=marker)
    assert not is_readable(s3_bob, versioned, old)
    s3.delete_object(Bucket=versioned, Key="k", VersionId=newest)
    assert (is_readable(s3, versioned, old), is_readable(s3_bob, versioned, old)) == (True, False)


def test_the_newest_file_of_a_key_also_hides_earlier_files(s3, s3_bob, alice, versioned, old):
    s3.delete_object(Bucket=versioned, Key="k")
    put(s3, versioned)
    chmod(alice, versioned, "0600")
    assert not is_readable(s3_bob, versioned, old)
    s3.delete_object(Bucket=versioned, Key="k")
    assert not is_readable(s3_bob, versioned, old)


def test_a_colleagues_private_file_does_not_lock_the_owner_of_a_version_out(s3, s3_bob, bob, versioned, old):
    s3.delete_object(Bucket=versioned, Key="k")
    put(s3_bob, versioned)
    chmod(bob, versioned, "0600")
    assert is_readable(s3, versioned, old)


@pytest.mark.parametrize("is_own", [False, True])
def test_a_promoted_version_takes_over_a_separate_files_privacy_only_from_its_owner(
    s3, s3_bob, s3_admin, alice, bob, versioned, old, is_own
):
    marker = s3.delete_object(Bucket=versioned, Key="k")["VersionId"]
    writer, client = (s3, alice) if is_own else (s3_bob, bob)
    separate = put(writer, versioned)
    chmod(client, versioned, "0600")
    for version in (marker, separate):
        s3_admin.delete_object(Bucket=versioned, Key="k", VersionId=version)
    assert (read(s3, versioned), bob.get(f"/{versioned}/k").status) == (b"newest", 403 if is_own else 200)


def test_a_private_version_does_not_pass_to_the_new_owner_of_its_file(
    s3, s3_bob, s3_admin, alice, bob, carol, versioned
):
    call(alice, "PATCH", f"/v1/grants/{versioned}", grants={"user:bob": "write"})
    old = put(s3, versioned, body=b"old")
    chmod(alice, versioned, "0600")
    put(s3, versioned)
    assert carol.patch(f"/{versioned}/k", owner="bob").status == 200
    assert not is_readable(s3_bob, versioned, old)
    delete_newest(s3_admin, versioned)
    assert (read(s3, versioned), bob.get(f"/{versioned}/k").status) == (b"old", 403)


@pytest.mark.parametrize("has_marker", [False, True])
def test_the_newest_file_of_a_key_also_hides_deleted_versions(s3, alice, bob, versioned, old, has_marker):
    s3.delete_object(Bucket=versioned, Key="k")
    put(s3, versioned)
    chmod(alice, versioned, "0600")
    if has_marker:
        s3.delete_object(Bucket=versioned, Key="k")
    s3.delete_object(Bucket=versioned, Key="k", VersionId=old)
    (item,) = alice.request("GET", f"/v1/history/{versioned}/k").json()["items"]
    target = f"/v1/history/{versioned}/k?version={item['version']}"
    assert (alice.request("GET", target).status, bob.request("GET", target).status) == (200, 403)
    body = json.dumps({"version": item["version"], "destination": f"/{versioned}/restored"}).encode()
    assert bob.request("POST", f"/v1/history/{versioned}/k", body).status == 200
    assert [each.get(f"/{versioned}/restored").status for each in (alice, bob)] == [200, 403]


def test_a_promoted_version_takes_over_the_privacy_of_its_file(s3, s3_bob, alice, bob, versioned, old):
    chmod(alice, versioned, "0600")
    delete_newest(s3, versioned)
    assert (read(s3, versioned), bob.get(f"/{versioned}/k").status) == (b"newer", 403)
    chmod(alice, versioned, "0644")
    assert is_readable(s3_bob, versioned, old)
    chmod(alice, versioned, "0600")
    s3_bob.delete_object(Bucket=versioned, Key="k")
    put(s3_bob, versioned)
    assert not is_readable(s3_bob, versioned, old)


@pytest.mark.parametrize("is_newest", [False, True])
def test_a_deleted_version_is_as_private_as_its_file(s3, alice, bob, versioned, old, is_newest):
    s3.delete_object(Bucket=versioned, Key="k", VersionId=listed(s3, versioned)[0][1] if is_newest else old)
    (item,) = bob.request("GET", f"/v1/history/{versioned}/k").json()["items"]
    target = f"/v1/history/{versioned}/k?version={item['version']}"
    assert bob.request("GET", target).status == 200
    chmod(alice, versioned, "0600")
    assert (alice.request("GET", target).status, bob.request("GET", target).status) == (200, 403)
    body = {"version": item["version"], "destination": f"/{versioned}/restored"}
    assert alice.request("POST", f"/v1/history/{versioned}/k", json.dumps(body).encode()).status == 200
    assert bob.get(f"/{versioned}/restored").status == 403


def test_rest_and_webdav_add_versions_and_markers(s3, alice, versioned):
    files, dav = f"/v1/files/{versioned}", f"/dav/{versioned}"
    put(s3, versioned, "source", b"copied")
    for method, target, body, headers in (
        ("PUT", f"{files}/k", b"rest", {}),
        ("PUT", f"{dav}/k", b"dav", {}),
        ("COPY", f"{dav}/source", None, {"Destination": f"{dav}/k"}),
        ("DELETE", f"{files}/k", None, {}),
    ):
        assert alice.request(method, target, body, headers).status in (200, 201, 204)
    _, *versions = (version for _, version, _ in listed(s3, versioned, Prefix="k"))
    assert [read(s3, versioned, VersionId=each) for each in versions] == [b"copied", b"dav", b"rest"]
    assert alice.request("GET", f"/v1/history/{versioned}/k").json()["items"] == []
    assert alice.request("MOVE", f"{dav}/source", None, {"Destination": f"{dav}/k"}).status == 409
    other = new_bucket(s3)
    assert alice.request("COPY", f"/dav/{other}", None, {"Destination": f"{dav}/tree"}).status == 409
    assert alice.request("DELETE", dav).status == 409
    assert [each["Key"] for each in s3.list_objects_v2(Bucket=versioned)["Contents"]] == ["source"]


def test_a_rollback_leaves_versioned_buckets_alone(start_s3):
    daemon = start_s3(WITH_HISTORY)
    s3, carol = s3_client(daemon), daemon.client("carol")
    set_versioning(s3, bucket := new_bucket(s3))
    old = put(s3, bucket, body=b"old")
    put(s3, bucket, body=b"new")
    to = f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%S.%fZ}"
    s3.delete_object(Bucket=bucket, Key="k", VersionId=old)
    assert carol.request("POST", f"/v1/rollback/{bucket}?to={to}").status == 409
    assert carol.request("POST", f"/v1/rollback/?to={to}").status == 200
    assert read(s3, bucket) == b"new"
    assert carol.request("POST", f"/v1/history/{bucket}/k", b'{"overwrite": true}').status in (200, 201)
    assert [read(s3, bucket, VersionId=version) for _, version, _ in listed(s3, bucket)] == [b"old", b"new"]


def test_enabling_versioning_leaves_earlier_history_restorable(start_s3):
    daemon = start_s3()
    s3, bucket = s3_client(daemon), new_bucket(s3_client(daemon))
    keys = ["file", "tree/a/k", "shadowed/k", "merged/k", "merged/l", "merged/private/d/k"]
    with api.Client(daemon.origin, daemon.keys["carol"]) as admin:
        admin.set_policy(f"/{bucket}", history={"keep": 86400, "firm": True})
        for key in keys:
            s3.put_object(Bucket=bucket, Key=key, Body=key.encode())
        admin.change(f"/{bucket}/merged/private", mode=0o700)
        before = datetime.now(UTC)
        admin.write(f"/{bucket}/file", b"encrypted")
        for name in ("tree", "shadowed", "merged"):
            admin.remove(f"/{bucket}/{name}", recursive=True)
        set_versioning(s3, bucket)
        for key in ("shadowed/k", "merged/k"):
            s3.put_object(Bucket=bucket, Key=key, Body=b"junk")
            s3.delete_object(Bucket=bucket, Key=key)
        [merged] = (each for each in admin.history(f"/{bucket}/merged/l"))
        admin.restore(f"/{bucket}/merged", merged.version)
        assert admin.stat(f"/{bucket}/merged/private").is_private
        result = admin.rollback(f"/{bucket}", before)
        assert [step for step in result.steps if step.problem] == []
        assert [admin.read(f"/{bucket}/{key}").decode() for key in keys] == keys
    versions = s3.list_object_versions(Bucket=bucket, Prefix="shadowed/k")["Versions"]
    assert [each["Size"] for each in versions] == [len("shadowed/k"), len("junk")]


def test_fsck_removes_lost_versions(start_s3):
    daemon, contents = start_s3(), [random.Random(seed).randbytes(100_000) for seed in range(3)]
    s3 = s3_client(daemon)
    set_versioning(s3, bucket := new_bucket(s3))
    versions = [put(s3, bucket, body=each) for each in contents]
    daemon.terminate()
    for lost in contents[::2]:
        daemon.blob_of(lost).unlink()
    daemon.fsck("--remove-lost")
    daemon.start()
    _, (_, survivor, _) = listed(s3, bucket)
    assert (survivor, read(s3, bucket, VersionId=survivor)) == (versions[1], contents[1])


def test_nobody_takes_over_the_versions_below_a_pruned_directory(s3, s3_bob, alice, bob, versioned):
    call(alice, "PATCH", f"/v1/grants/{versioned}", grants={"user:bob": "write"})
    s3.put_object(Bucket=versioned, Key="d/key")
    s3_bob.delete_object(Bucket=versioned, Key="d/key")
    own = new_bucket(s3_bob)
    call(bob, "PATCH", f"/v1/policy/{own}", history={"keep": 60})
    call(bob, "PATCH", f"/v1/grants{bob.made(f'/{own}/d')}", grants={"user:bob": "manage"})
    assert bob.delete(f"/{own}/d").status == 204
    restore = json.dumps({"destination": f"/{versioned}/d"}).encode()
    assert bob.request("POST", f"/v1/history/{own}/d", restore).status == 409


def test_nobody_hides_the_versions_below_a_pruned_directory(s3, alice, bob):
    name = alice.made(f"/open-{secrets.token_hex(4)}")[1:]
    s3.put_bucket_versioning(Bucket=name, VersioningConfiguration={"Status": "Enabled"})
    s3.put_object(Bucket=name, Key="d/key")
    s3.delete_object(Bucket=name, Key="d/key")
    assert bob.post(f"/{name}/d/", headers={"X-CallFS-Create-Mode": "0700"}).status == 403
    assert bob.patch(bob.made(f"/{name}/d"), mode="0700").status == 403


def test_an_upload_link_does_not_replace_the_null_version(s3, alice, nobody, bucket):
    s3.put_object(Bucket=bucket, Key="key", Body=b"only copy")
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    s3.delete_object(Bucket=bucket, Key="key")
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Suspended"})
    link = call(alice, "POST", "/v1/links/generate", path=f"/{bucket}", expiry_seconds=60, kind="upload")
    assert nobody.request("PUT", urlsplit(link["url"]).path + "/key", b"new").status == 409
    assert s3.get_object(Bucket=bucket, Key="key", VersionId="null")["Body"].read() == b"only copy"


def test_the_digest_of_an_unreadable_version_is_not_listed(s3, s3_bob, alice, versioned):
    call(alice, "PATCH", f"/v1/grants/{versioned}", grants={"user:bob": "read"})
    etag = s3.put_object(Bucket=versioned, Key="key", Body=b"1234")["ETag"]
    assert alice.patch(f"/{versioned}/key", mode="0600").status == 200
    s3.delete_object(Bucket=versioned, Key="key")
    etags = [each.list_object_versions(Bucket=versioned)["Versions"][0]["ETag"] for each in (s3, s3_bob)]
    assert etags[0] == etag != etags[1]


def test_fsck_keeps_the_null_version_of_a_lost_file(start_s3):
    daemon = start_s3()
    s3 = s3_client(daemon)
    name = {"Bucket": new_bucket(s3), "Key": "key"}
    for content, status in ((b"intact", "Enabled"), (b"lost", "Suspended")):
        s3.put_object(**name, Body=content)
        s3.put_bucket_versioning(Bucket=name["Bucket"], VersioningConfiguration={"Status": status})
    daemon.terminate()
    daemon.blob_of(b"lost").unlink()
    daemon.fsck("--remove-lost")
    assert daemon.fsck().returncode == 0
    daemon.start()
    assert s3_client(daemon).get_object(**name)["Body"].read() == b"intact"


def test_the_usage_of_a_path_omits_private_versions(s3, alice, bob, versioned):
    call(alice, "PATCH", f"/v1/grants/{versioned}", grants={"user:bob": "write"})
    for key, size in (("open", 1), ("private", 20)):
        s3.put_object(Bucket=versioned, Key=key, Body=bytes(size))
    assert alice.patch(f"/{versioned}/private", mode="0600").status == 200
    for key in ("open", "private"):
        s3.put_object(Bucket=versioned, Key=key, Body=b"")
    assert bob.request("GET", f"/v1/usage/{versioned}").json()["history"]["s3_bytes"] == 1


def test_the_usage_of_a_path_includes_visible_versions_and_parts(s3, alice, bob, bucket):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    for key, size in (("a/x", 1), ("a/x", 20), ("a/x", 300), ("ab", 4000), ("ab", 0)):
        s3.put_object(Bucket=bucket, Key=key, Body=bytes(size))
    upload_id = s3.create_multipart_upload(Bucket=bucket, Key="a/y")["UploadId"]
    s3.upload_part(Bucket=bucket, Key="a/y", UploadId=upload_id, PartNumber=1, Body=bytes(50_000))

    def s3_bytes(client, path):
        return client.request("GET", f"/v1/usage{path}").json()["history"].get("s3_bytes", 0)

    assert [s3_bytes(alice, f"/{bucket}{path}") for path in ("", "/a", "/a/x")] == [54_021, 50_021, 21]
    before = s3_bytes(bob, "/")
    s3.put_object(Bucket=bucket, Key="a/x", Body=b"")
    s3.upload_part(Bucket=bucket, Key="a/y", UploadId=upload_id, PartNumber=2, Body=b"more")
    assert s3_bytes(bob, "/") == before
