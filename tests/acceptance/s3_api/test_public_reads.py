"""Bucket policies, ACLs and the public access block, and their unity with the grants to ``anyone``."""

import json
from contextlib import closing

import pytest

from tests.acceptance.test_permission_levels import call
from tests.support.daemon import callfs
from tests.support.s3_api import RawS3, error_of, form_request, new_bucket, refused, s3_client

GET, LIST, LOCATION = "s3:GetObject", "s3:ListBucket", "s3:GetBucketLocation"
ALL_USERS = "http://acs.amazonaws.com/groups/global/AllUsers"
NO_ACLS = (400, "AccessControlListNotSupported")
DENIED = (403, "AccessDenied")


def statement(bucket, action=GET, resource="/*", **more):
    arn = f"arn:aws:s3:::{bucket}{resource}"
    return {"Effect": "Allow", "Principal": "*", "Action": action, "Resource": arn, **more}


def document(*statements):
    return json.dumps({"Version": "2012-10-17", "Statement": statements})


class Site:
    """A bucket of alice's, as its administrator and a visitor see it."""

    def __init__(self, daemon, s3, admin, bucket):
        self.daemon, self.s3, self.admin, self.name = daemon, s3, admin, bucket
        self.visitor = RawS3(daemon, None)

    def put(self, *keys, client=None, **options):
        for key in keys:
            (client or self.s3).put_object(Bucket=self.name, Key=key, Body=key.encode(), **options)

    def publish(self, *keys):
        self.put(*keys, client=self.admin, ACL="public-read")

    def allow(self, action=GET, resource="/*", client=None, **more):
        policy = document(statement(self.name, action, resource, **more))
        (client or self.admin).put_bucket_policy(Bucket=self.name, Policy=policy)

    def block(self, client=None, **flags):
        (client or self.admin).put_public_access_block(Bucket=self.name, PublicAccessBlockConfiguration=flags)

    def rest(self, user, method, target):
        with closing(self.daemon.client(user)) as client:
            return client.request(method, target)

    def is_public(self, key):
        """Return whether a visitor gets an object. Every route and the access report must agree."""
        path = f"/{self.name}/{key}"
        answers = [self.visitor(method, path) for method in ("GET", "HEAD")]
        answers += [self.rest(None, method, f"/public{path}") for method in ("GET", "HEAD")]
        grants = self.rest("carol", "GET", f"/v1/grants{path}").json().get("grants", ())
        active = (each for each in grants if not each["blocked_by"] and not each.get("is_suspended"))
        is_reported = any(each["subject"] == "anyone" and each.get("allows") != "list" for each in active)
        assert [each.status == 200 for each in answers] == [is_reported] * 4, (answers, grants)
        return is_reported

    def public(self, *keys):
        return [key for key in keys if self.is_public(key)]

    def listed(self, prefix=""):
        """Return the keys that a visitor can list, or ``None``."""
        with closing(s3_client(self.daemon, None)) as client:
            if self.visitor("GET", f"/{self.name}?prefix={prefix}").status == 403:
                assert self.visitor("GET", f"/{self.name}?list-type=2&prefix={prefix}").status == 403
                return None
            found = client.list_objects_v2(Bucket=self.name, Prefix=prefix, FetchOwner=True).get("Contents", ())
        assert not any("Owner" in each for each in found)
        return [each["Key"] for each in found]

    def cli(self, *arguments, user="carol", status=0):
        environment = {"CALLFS_CLIENT_URL": self.daemon.origin, "CALLFS_CLIENT_KEY": self.daemon.keys[user]}
        done = callfs(*(each.replace("BUCKET", self.name) for each in arguments), environment=environment)
        assert done.returncode == status, done.stderr
        return (done.stdout + done.stderr).replace(self.name, "BUCKET")


@pytest.fixture
def site(daemon, s3, s3_admin, bucket):
    return Site(daemon, s3, s3_admin, bucket)


# Policies


def test_a_policy_allows_downloads_without_listing(site, s3, s3_bob, bucket):
    site.put("a", "d/b", Tagging="k=v")
    site.allow()
    assert site.public("a", "d/b") == ["a", "d/b"]
    assert site.visitor("GET", f"/{bucket}/d/b").body == b"d/b"
    assert site.listed() is site.listed("d/") is None
    for target in (
        "",
        "?location",
        "?versions",
        "?uploads",
        "?policy",
        "/missing",
        "/d/",
        "/d",
        "/a?tagging",
        "/a?acl",
    ):
        assert error_of(site.visitor("GET", f"/{bucket}{target}")) == DENIED, target
    assert site.visitor("HEAD", f"/{bucket}").status == 403
    for target in ("/", "/d/", "/d?archive=zip", "/missing", "/a/", "/a/below"):
        assert site.rest(None, "GET", f"/public/{bucket}{target}").status == 404, target
    with closing(site.daemon.client(None)) as nobody:
        preview = nobody.request("GET", f"/public/{bucket}/d/b?preview=true", None, {"Accept": "text/html"})
    assert (b"<h1>" in preview.body, b"Parent folders" in preview.body) == (True, False)
    # A signature takes nothing away, and adds nothing.
    assert s3_bob.get_object(Bucket=bucket, Key="a")["Body"].read() == b"a"
    assert s3_bob.head_object(Bucket=bucket, Key="a")["ContentLength"] == 1
    for operation, key in [(s3_bob.get_object_tagging, {"Key": "a"}), (s3_bob.list_objects_v2, {})]:
        with refused(*DENIED):
            operation(Bucket=bucket, **key)
    copy = {"Bucket": new_bucket(s3_bob), "Key": "copy"}
    s3_bob.copy_object(**copy, CopySource=f"{bucket}/a")
    assert s3_bob.get_object_tagging(**copy)["TagSet"] == []
    assert s3.get_bucket_policy(Bucket=bucket)["Policy"] == document(statement(bucket))
    assert s3.get_bucket_policy_status(Bucket=bucket)["PolicyStatus"] == {"IsPublic": True}
    s3.delete_bucket_policy(Bucket=bucket)
    assert not site.is_public("a")
    assert s3.get_bucket_policy_status(Bucket=bucket)["PolicyStatus"] == {"IsPublic": False}


@pytest.mark.parametrize(
    ("pattern", "expected"),
    [
        ("/*/pictures/*", ["u/1/pictures/a.png"]),
        ("/*.png", ["a.png", "u/1/pictures/a.png"]),
        ("/?.p??", ["a.png", "a.pdf"]),
        ("/a.pdf", ["a.pdf"]),
        ("/A*", []),
        ("/[a]*", ["[a]"]),
        ("/${*}*", ["*b"]),
    ],
)
def test_wildcards(site, pattern, expected):
    keys = ("a.png", "a.pdf", "a.pdf.txt", "u/1/pictures/a.png", "u/1/resume", "[a]", "*b")
    site.put(*keys)
    site.allow(resource=pattern)
    quoted = {key.replace("[", "%5B").replace("]", "%5D").replace("*", "%2A"): key for key in keys}
    assert [quoted[each] for each in site.public(*quoted)] == expected


def test_many_wildcards_do_not_backtrack(site):
    site.put("a" * 250)
    site.allow(resource="/" + "*a" * 100 + "*b")
    assert not site.is_public("a" * 250)


def test_listing_without_downloads(site, s3_bob, alice, bucket):
    site.put("a", "d/b", "hidden/c", "secret", Metadata={"k": "the value"})
    for name in ("hidden", "secret"):
        call(alice, "PATCH", f"/v1/files/{bucket}/{name}", mode="0700")
    site.allow(LIST, "")
    assert (site.listed(), site.public("a")) == (["a", "d/b"], [])
    assert [each["Key"] for each in s3_bob.list_objects(Bucket=bucket)["Contents"]] == ["a", "d/b"]
    assert b"the value" not in RawS3(site.daemon, "bob")("GET", f"/{bucket}?list-type=2&metadata=true").body
    statuses = [site.visitor("GET", f"/{bucket}/{key}").status for key in ("missing", "d", "a", "hidden/missing")]
    assert statuses == [404, 404, 403, 403]
    assert site.visitor("HEAD", f"/{bucket}").status == 200
    assert site.rest(None, "GET", f"/public/{bucket}/?archive=zip").status == 404


@pytest.mark.parametrize(
    "condition", [{"StringEquals": {"s3:prefix": ["d/"]}}, {"StringLike": {"s3:prefix": "d/*"}}]
)
def test_a_public_prefix(site, bucket, condition):
    site.put("a", "d/b", "d/e/c", "dx")
    parts = statement(bucket, LOCATION, ""), statement(bucket, LIST, "", Condition=condition)
    site.admin.put_bucket_policy(Bucket=bucket, Policy=document(*parts, statement(bucket, GET, "/d/*")))
    assert [site.listed(prefix) for prefix in ("", "d", "d/", "d/e")] == [None, None, ["d/b", "d/e/c"], ["d/e/c"]]
    assert site.visitor("GET", f"/{bucket}?location").status == 200
    assert [site.visitor("GET", f"/{bucket}/{key}").status for key in ("missing", "d/missing")] == [403, 404]
    assert [site.rest(None, "GET", f"/public/{bucket}/{each}").status for each in ("", "d/", "d/e/")] == [
        404,
        200,
        200,
    ]
    assert b"d/e/c" in site.rest(None, "GET", f"/public/{bucket}/d/?archive=zip").body


def test_private_entries_and_limited_keys_stay_out(site, alice, bucket):
    site.put("a", "hidden/b", "secret")
    for name in ("hidden", "secret"):
        call(alice, "PATCH", f"/v1/files/{bucket}/{name}", mode="0700")
    site.admin.put_bucket_policy(Bucket=bucket, Policy=document(statement(bucket, [GET, LIST], "*")))
    assert site.public("a", "hidden/b", "secret") == ["a"]
    key = call(alice, "POST", "/v1/keys", s3=True, path="/elsewhere")
    limited = RawS3(site.daemon, (key["access_key_id"], key["key"]))
    assert [error_of(limited("GET", f"/{bucket}{target}")) for target in ("", "/a")] == [DENIED] * 2


def test_publishing_an_open_directory_keeps_others_from_adding_to_it(site, alice, bob, bucket):
    call(alice, "PATCH", f"/v1/files/{bucket}", mode="0755")
    assert bob.put(f"/{bucket}/before").status == 201
    site.allow()
    assert bob.put(f"/{bucket}/after").status == 403


def test_a_move_does_not_publish_the_files_of_others(site, alice, bob, bucket):
    top = f"/{bucket}-open"
    for name in (f"{top}/", f"{top}-tree/"):
        assert alice.post(name).status == 201
    bob.stored(f"{top}-tree/of-bob")
    site.name = top[1:]
    site.allow()
    assert alice.patch(f"{top}-tree", destination=f"{top}/tree").status == 403


UNSUPPORTED = {
    "s3:PutObject": {"Action": [GET, "s3:ListBucketMultipartUploads", "s3:PutObject"]},
    "s3:*": {"Action": "s3:*"},
    "s3:GetObjectVersion": {"Action": "s3:GetObjectVersion"},
    "Deny": {"Effect": "Deny"},
    "Principal": {"Principal": {"AWS": ["*", "arn:aws:iam::1:root"]}},
    "NotResource": {"NotResource": "x"},
    "Condition": {"Condition": {"IpAddress": {"aws:SourceIp": "192.0.2.0/24"}}},
    "this Condition": {"Condition": {"StringEquals": {"s3:prefix": "a"}}},
}
MALFORMED = [
    {"Effect": "allow"},
    {"Principal": None},
    {"Action": []},
    {"Action": 5},
    {"Action": "GetObject"},
    {"Action": LIST},
    {"Resource": "arn:aws:s3:::another/*"},
    {"Resource": "*"},
    {"Condition": "x"},
    {"Conditions": {}},
]


def test_a_refused_policy_changes_nothing(site, s3, bucket):
    site.put("a", "b")
    site.allow(resource="/a")
    admin, good = RawS3(site.daemon, "carol"), statement(bucket)
    like = {"Action": LIST, "Resource": f"arn:aws:s3:::{bucket}", "Condition": {"StringLike": {"s3:prefix": "a*b"}}}
    variable = {"Resource": f"arn:aws:s3:::{bucket}/${{aws:username}}/*"}
    for named, change in (UNSUPPORTED | {"s3:prefix": like, "variable": variable}).items():
        answer = admin("PUT", f"/{bucket}?policy", document(good, good | change | {"Sid": "Mine"}).encode())
        assert error_of(answer) == (501, "NotImplemented"), change
        assert all(text in answer.body.decode() for text in ("statement 2 ('Mine')", named)), answer.body
    bodies = [document(good, good | change) for change in MALFORMED]
    bodies += ["", "{", "[]", "{}", "[" * 20_000, document(), document("x"), document(good).replace("2012", "2013")]
    bodies += [document(good) + " " * 20_480, document(good).replace("/*", r"/\ud800"), '{"Id": 1, "Id": 1}']
    for body in (*(each.encode() for each in bodies), document(good).encode("utf-16")):
        assert error_of(admin("PUT", f"/{bucket}?policy", body)) == (400, "MalformedPolicy"), body[:200]
    assert site.public("a", "b") == ["a"]
    saved_on_windows = "\ufeff" + json.dumps({"Statement": good}, indent=2).replace("\n", "\r\n")
    assert admin("PUT", f"/{bucket}?policy", saved_on_windows.encode()).status == 204
    assert json.loads(s3.get_bucket_policy(Bucket=bucket)["Policy"]) == {"Statement": good}


def test_a_policy_follows_a_rename_and_ends_in_a_subdirectory(site, s3, carol, bucket):
    site.put("a")
    site.allow()
    other, site.name = new_bucket(s3), f"{bucket}-2"
    call(carol, "PATCH", f"/v1/files/{bucket}", destination=f"/{site.name}")
    assert site.is_public("a")
    assert f":::{site.name}/*" in s3.get_bucket_policy(Bucket=site.name)["Policy"]
    site.block(RestrictPublicBuckets=True)
    move = json.dumps({"destination": f"/{other}/inside"}).encode()
    assert carol.request("PATCH", f"/v1/files/{site.name}", move).status == 409
    site.block()
    assert carol.request("PATCH", f"/v1/files/{site.name}", move).status == 200
    call(carol, "PATCH", f"/v1/files/{other}/inside", destination=f"/{site.name}")
    assert not site.is_public("a")


# Grants to anyone


def test_grants_are_part_of_the_policy(site, s3, carol, bucket):
    site.put("a", "d/b", "e*/c", "ex/d")
    for name in ("d", "e%2A"):
        call(carol, "PATCH", f"/v1/grants/{bucket}/{name}", grants={"anyone": "read"})
    assert s3.get_bucket_policy_status(Bucket=bucket)["PolicyStatus"]["IsPublic"]
    site.admin.put_bucket_policy(Bucket=bucket, Policy=s3.get_bucket_policy(Bucket=bucket)["Policy"])
    assert (site.public("a", "d/b", "e%2A/c", "ex/d"), site.listed("d/")) == (["d/b", "e%2A/c"], ["d/b"])
    assert "grant on /BUCKET/d" in site.cli("access", "/BUCKET/d")
    site.allow(LIST, "")
    assert not site.is_public("e%2A/c")
    call(carol, "PATCH", f"/v1/grants/{bucket}/d", grants={"anyone": "read"})
    site.allow(resource="/d/*")
    assert (site.public("d/b", "e%2A/c"), site.listed("d/")) == (["d/b"], None)
    call(carol, "PATCH", f"/v1/grants/{bucket}", grants={"anyone": "read"})
    s3.delete_bucket_policy(Bucket=bucket)
    assert (site.public("a", "d/b"), site.listed()) == ([], None)
    with refused(404, "NoSuchBucketPolicy"):
        s3.get_bucket_policy(Bucket=bucket)


def test_a_policy_replaces_the_grant_on_its_bucket(site, s3, carol, bucket):
    site.put("a")
    site.publish("acl")
    for change, expected in [(site.allow, ["a", "acl"]), (lambda: s3.delete_bucket_policy(Bucket=bucket), ["acl"])]:
        call(carol, "PATCH", f"/v1/grants/{bucket}", grants={"anyone": "read"})
        change()
        assert (site.public("a", "acl"), site.listed()) == (expected, None)


def test_a_policy_is_not_deleted_while_a_grant_would_stay(start_s3):
    daemon = start_s3()
    s3, carol = s3_client(daemon), daemon.client("carol")
    site = Site(daemon, s3, s3_client(daemon, "carol"), new_bucket(s3))
    site.put("a")
    site.allow()
    site.put("carol/b", client=site.admin)
    call(carol, "PATCH", f"/v1/files/{site.name}/carol", mode="0700")
    call(carol, "PATCH", f"/v1/grants/{site.name}/carol", grants={"anyone": "read"})
    with refused(*DENIED):
        s3.delete_bucket_policy(Bucket=site.name)
    assert site.public("a", "carol/b") == ["a", "carol/b"]
    call(carol, "PATCH", "/v1/grants/", grants={"anyone": "read"})
    site.admin.delete_bucket_policy(Bucket=site.name)  # the bucket is private
    call(carol, "PATCH", f"/v1/files/{site.name}", mode="0755")
    with refused(409, "InvalidBucketState"):
        site.admin.delete_bucket_policy(Bucket=site.name)
    assert s3.get_bucket_policy_status(Bucket=site.name)["PolicyStatus"]["IsPublic"]
    site.block(RestrictPublicBuckets=True)
    assert not site.is_public("a")


def test_the_command_line_shows_and_ends_everything(site, s3, bucket):
    site.put("a.png", "d/b.png", "e/c")
    site.publish("d/one", "e/two")
    site.allow(resource="/d/*.png")
    site.admin.put_bucket_acl(Bucket=bucket, ACL="public-read")
    rows = [
        " ".join(line.split()) for line in site.cli("access", "/BUCKET").splitlines() if line.startswith("anyone")
    ]
    assert rows == [
        "anyone read download /BUCKET/d/*.png by the bucket policy, without signing in",
        "anyone list list /BUCKET/* by the bucket's ACL, without signing in",
        "anyone read download any objects in /BUCKET that have the ACL public-read, without signing in",
    ]
    assert "policy" not in site.cli("access", "/BUCKET/e")
    site.admin.put_bucket_acl(Bucket=bucket, ACL="private")
    assert "warning: anyone can still download any objects" in site.cli("revoke", "/BUCKET/e", "anyone", status=3)
    assert "'callfs revoke /BUCKET anyone'" in site.cli("revoke", "/BUCKET/d/b.png", "anyone", status=1)
    site.cli("revoke", "/BUCKET/d/one", "anyone", user="alice")
    assert site.public("d/b.png", "d/one", "e/two") == ["d/b.png", "e/two"]
    site.cli("revoke", "/BUCKET", "anyone", user="alice")
    assert (site.public("d/b.png", "e/two"), site.listed()) == ([], None)
    assert "anyone" not in site.cli("access", "/BUCKET")
    site.cli("grant", "/BUCKET/d", "anyone", "read")
    assert "only /BUCKET/d, by its grant" in site.cli("access", "/BUCKET")
    site.publish("old")
    assert "anyone can still" in site.cli("chmod", "o-r", "/BUCKET")
    assert "anyone" not in site.cli("chmod", "o-r", "/BUCKET/e")
    assert "/BUCKET/d stays public" in site.cli("revoke", "/BUCKET", "anyone")
    site.publish("new")
    assert site.public("new", "e/two") == ["new"]


# ACLs


def grantees(acl):
    return [(each["Grantee"].get("URI") or each["Grantee"]["ID"], each["Permission"]) for each in acl["Grants"]]


def test_public_read_on_an_object(site, s3, s3_bob, bucket):
    site.put("a", "b")
    site.publish("new/c")
    s3.put_object(Bucket=bucket, Key="directory/", ACL="public-read")
    site.admin.put_object_acl(Bucket=bucket, Key="a", ACL="public-read")
    assert (site.public("a", "b", "new/c"), site.listed()) == (["a", "new/c"], None)
    s3.put_object_acl(Bucket=bucket, Key="a", ACL="public-read")  # she may not publish, but it changes nothing
    acl = s3.get_object_acl(Bucket=bucket, Key="a")
    assert grantees(acl) == [("alice", "FULL_CONTROL"), (ALL_USERS, "READ")]
    site.admin.put_object_acl(Bucket=bucket, Key="b", AccessControlPolicy={"Grants": acl["Grants"]})
    s3.put_object_tagging(Bucket=bucket, Key="b", Tagging={"TagSet": [{"Key": "k", "Value": "v"}]})
    with refused(*DENIED):
        s3_bob.put_object_acl(Bucket=bucket, Key="a", ACL="private")
    s3.put_object_acl(Bucket=bucket, Key="a", ACL="private")
    assert site.public("a", "b") == ["b"]
    assert grantees(s3.get_object_acl(Bucket=bucket, Key="a")) == [("alice", "FULL_CONTROL")]
    s3.delete_bucket_policy(Bucket=bucket)
    assert site.is_public("b")
    site.allow()
    s3.put_object_acl(Bucket=bucket, Key="b", ACL="private")
    assert site.is_public("b")


def test_every_kind_of_write_can_publish(site, bucket):
    admin, names = site.admin, {"Bucket": bucket}
    site.put("source", "in-place")
    admin.copy_object(**names, Key="copy", CopySource=f"{bucket}/source", ACL="public-read")
    in_place = {"Key": "in-place", "CopySource": f"{bucket}/in-place", "MetadataDirective": "REPLACE"}
    admin.copy_object(**names, **in_place, ACL="public-read")
    upload = {
        "Key": "parts",
        "UploadId": admin.create_multipart_upload(**names, Key="parts", ACL="public-read")["UploadId"],
    }
    part = {"PartNumber": 1, "ETag": admin.upload_part(**names, **upload, PartNumber=1, Body=b"x")["ETag"]}
    admin.complete_multipart_upload(**names, **upload, MultipartUpload={"Parts": [part]})
    form = admin.generate_presigned_post(bucket, "form", {"acl": "public-read"}, [{"acl": "public-read"}])
    assert site.visitor.send("POST", f"/{bucket}", *form_request(form["fields"])).status == 204
    site.put("granted", client=admin, GrantRead=f'uri="{ALL_USERS}"')
    admin.put_object(**names, Key="large", Body=bytes(300_000), ACL="public-read")
    keys = ["copy", "in-place", "parts", "form", "granted", "large"]
    assert site.public("source", *keys) == keys
    admin.copy_object(**names, **in_place)
    assert not site.is_public("in-place")


def test_the_acl_belongs_to_one_content_at_one_key(site, s3, alice, carol, bucket):
    call(carol, "PATCH", f"/v1/policy/{bucket}", history={"keep": 3600, "overwrites": True})
    top, names = (
        f"/v1/files/{bucket}",
        ["s3", "rest", "dav", "moved", "deleted", "d/moved", "e/deleted", "f/1", "f/2", "g/back", "old"],
    )
    site.publish(*names[:-1], "source")
    s3.copy_object(Bucket=bucket, Key="copy-1", CopySource=f"{bucket}/source")
    assert alice.request("POST", f"{top}/copy-2?copy_from=/{bucket}/source", b"").status == 201
    assert (
        alice.request("COPY", f"/dav/{bucket}/source", headers={"Destination": f"/dav/{bucket}/copy-3"}).status
        == 201
    )
    site.admin.put_object(Bucket=bucket, Key="old", Body=b"first", ACL="public-read")
    site.put("s3", "old")
    for target in (f"{top}/rest", f"/dav/{bucket}/dav"):
        assert alice.request("PUT", target, b"new").status < 300
    for source, destination in [("moved", "away"), ("away", "moved"), ("d", "renamed"), ("g", "h"), ("h", "g")]:
        call(alice, "PATCH", f"{top}/{source}", destination=f"/{bucket}/{destination}")
    for name in ("deleted", "e"):
        site.cli("rm", "-r", f"/BUCKET/{name}")
        site.cli("trash", "restore", f"/BUCKET/{name}", status=1)  # it reports the lost ACL
    site.cli("rm", "-r", "/BUCKET/f")
    for name in ("f/1", "f"):
        site.cli("trash", "restore", f"/BUCKET/{name}", status=1)  # it reports the lost ACL
    (item,) = carol.request("GET", f"/v1/history/{bucket}/old").json()["items"]
    site.publish("old")
    for user, route in [("bob", "/v1/history"), (None, "/public")]:
        assert site.rest(user, "GET", f"{route}/{bucket}/old?version={item['version']}").body != b"first"
    call(carol, "POST", f"/v1/history/{bucket}/old", version=item["version"], overwrite=True)
    keys = [name.replace("d/", "renamed/") for name in names] + ["copy-1", "copy-2", "copy-3", "source"]
    assert all(s3.head_object(Bucket=bucket, Key=key) for key in keys)
    assert site.public(*keys) == ["source"]
    site.publish("g/new")
    s3.put_object(Bucket=bucket, Key="g/", Metadata={"k": "v"})
    assert site.public("g/new", "g/back") == ["g/new"]


def test_versions_are_never_public(site, s3, s3_bob, bucket):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    first, second = (site.admin.put_object(Bucket=bucket, Key="a", ACL="public-read")["VersionId"] for _ in "12")
    site.allow(resource="/b")
    for version in (first, second):
        assert error_of(site.visitor("GET", f"/{bucket}/a?versionId={version}")) == DENIED
        with refused(*DENIED):
            s3_bob.get_object(Bucket=bucket, Key="a", VersionId=version)
    assert len(s3.get_object_acl(Bucket=bucket, Key="a", VersionId=first)["Grants"]) == 1
    with refused(*NO_ACLS):
        site.admin.put_object_acl(Bucket=bucket, Key="a", VersionId=first, ACL="public-read")
    s3.put_object_acl(Bucket=bucket, Key="a", VersionId=first, ACL="private")
    assert site.is_public("a")
    s3.delete_object(Bucket=bucket, Key="a", VersionId=second)
    assert not site.is_public("a")


def test_public_read_is_refused_where_it_has_no_effect(site, alice, bucket):
    site.put("hidden/a", "secret")
    for name in ("hidden", "secret"):
        call(alice, "PATCH", f"/v1/files/{bucket}/{name}", mode="0700")
    for key in ("hidden/new", "secret"):
        with refused(*DENIED):
            site.admin.put_object(Bucket=bucket, Key=key, Body=b"new", ACL="public-read")
    with refused(*DENIED):
        site.admin.copy_object(Bucket=bucket, Key="copy", CopySource=f"{bucket}/secret", ACL="public-read")
    assert alice.get(f"/{bucket}/secret").body == b"secret"
    for options in (
        {"ACL": "public-read-write"},
        {"ACL": "authenticated-read"},
        {"GrantFullControl": f"uri={ALL_USERS}"},
    ):
        with refused(*NO_ACLS):
            site.put("new", client=site.admin, **options)


def test_public_read_on_a_bucket(site, s3):
    site.name = new_bucket(site.admin, ACL="public-read")
    site.put("a", client=site.admin)
    assert (site.listed(), site.public("a")) == (["a"], [])
    assert (ALL_USERS, "READ") in grantees(site.admin.get_bucket_acl(Bucket=site.name))
    assert site.admin.get_bucket_policy_status(Bucket=site.name)["PolicyStatus"]["IsPublic"]
    site.admin.put_bucket_acl(Bucket=site.name, ACL="private")
    assert site.listed() is None
    with refused(409, "BucketAlreadyOwnedByYou"):
        site.admin.create_bucket(Bucket=site.name, ACL="public-read")
    with refused(*NO_ACLS):
        s3.create_bucket(Bucket=f"{site.name}-2", ACL="public-read")
    with refused(404, "404"):
        s3.head_bucket(Bucket=f"{site.name}-2")


# Who may publish


def attempts(site, user):
    """Return which of a policy, a bucket ACL, a grant and an object ACL a user can set, and end them again."""
    raw, acl, top = RawS3(site.daemon, user), {"x-amz-acl": "public-read"}, f"/{site.name}"
    with closing(site.daemon.client(user)) as client:
        answers = [
            raw("PUT", f"{top}?policy", document(statement(site.name, GET, "/other")).encode()),
            raw("PUT", f"{top}?acl", headers=acl),
            raw("PUT", f"{top}/{user}", b"x", acl),
            client.request("PATCH", f"/v1/grants{top}", b'{"grants": {"anyone": "read"}}'),
        ]
    assert all(each.status in (200, 204, 400, 403) for each in answers)
    with closing(site.daemon.client("carol")) as carol:
        call(carol, "PATCH", f"/v1/grants{top}", grants={"anyone": None})
    return [
        name for name, each in zip(("policy", "list", "object", "grant"), answers, strict=True) if each.status < 300
    ]


EVERYTHING = ["policy", "list", "object", "grant"]


def test_an_administrator_allows_publishing_for_a_bucket(site, alice, bucket):
    call(alice, "PATCH", f"/v1/grants/{bucket}", grants={"user:bob": "write"})
    assert [attempts(site, user) for user in ("bob", "alice")] == [[], []]
    site.cli("policy", "set", "/BUCKET", "--may-publish", "managers", user="alice", status=4)
    assert "may-publish managers /BUCKET" in " ".join(
        site.cli("policy", "set", "/BUCKET", "--may-publish", "managers").split()
    )
    assert [attempts(site, user) for user in ("bob", "alice")] == [[], EVERYTHING]
    site.cli("policy", "set", "/BUCKET", "--may-publish", "writers")
    assert [attempts(site, user) for user in ("bob", "alice")] == [["object"], EVERYTHING]
    call(alice, "PATCH", f"/v1/grants/{bucket}", grants={"user:bob": "read"})
    for key in ("bob", "new"):
        assert (
            error_of(RawS3(site.daemon, "bob")("PUT", f"/{bucket}/{key}", b"", {"x-amz-acl": "public-read"}))
            == DENIED
        )
    assert "anyone" not in site.cli("access", "/BUCKET")
    site.cli("policy", "unset", "/BUCKET", "may-publish")
    assert attempts(site, "alice") == []
    site.put("d/a")
    assert "top-level" in site.cli("policy", "set", "/BUCKET/d", "--may-publish", "writers", status=1)


def test_managers_may_publish(start_s3):
    daemon = start_s3({"s3": {"managers_may_publish": True}})
    s3, alice = s3_client(daemon), daemon.client("alice")
    site = Site(daemon, s3, s3_client(daemon, "carol"), new_bucket(s3, ACL="public-read"))
    assert site.listed() == []
    call(alice, "PATCH", f"/v1/grants/{site.name}", grants={"user:bob": "write"})
    assert [attempts(site, user) for user in ("alice", "bob")] == [EVERYTHING, []]
    key = call(alice, "POST", "/v1/keys", s3=True, level="write")
    with refused(*NO_ACLS):
        new_bucket(s3_client(daemon, (key["access_key_id"], key["key"])), ACL="public-read")
    site.cli("policy", "set", "/BUCKET", "--may-publish", "administrators")
    assert attempts(site, "alice") == []
    refusal = alice.patch(f"/{site.name}", destination=f"/{new_bucket(s3)}/inside")
    assert (refusal.status, b"may-publish" in refusal.body) == (409, True)
    site.cli("grant", "/", "alice", "manage")
    assert "only administrators" in site.cli("grant", "/", "anyone", "read", user="alice", status=4)


def test_a_manager_may_narrow_a_policy_and_a_writer_may_ask_for_what_holds(site, s3, s3_bob, bucket):
    site.allow(resource="/d/*")
    site.put("d/a", ACL="public-read")
    with refused(*NO_ACLS):
        site.put("b", ACL="public-read")
    for resource in ("/d/*", "/d/e/*"):
        site.allow(resource=resource, client=s3)
    assert not site.is_public("d/a")
    for client, action, resource in [(s3, GET, "/d/*"), (s3, LIST, ""), (s3_bob, GET, "/d/e/*")]:
        with refused(*DENIED):
            site.allow(action, resource, client)


@pytest.mark.parametrize("change", ["allowance", "block", "revoke"])
def test_an_upload_is_checked_again_when_it_ends(site, s3, carol, bucket, change):
    call(carol, "PATCH", f"/v1/policy/{bucket}", may_publish="managers")
    upload = {"Bucket": bucket, "Key": "a"}
    upload["UploadId"] = s3.create_multipart_upload(**upload, ACL="public-read")["UploadId"]
    part = {"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"x")["ETag"]}
    if change == "allowance":
        call(carol, "PATCH", f"/v1/policy/{bucket}", may_publish=None)
    elif change == "block":
        site.block(BlockPublicAcls=True)
    else:
        call(carol, "PATCH", f"/v1/grants/{bucket}", grants={"anyone": None})
    with refused(*{"allowance": NO_ACLS, "block": DENIED, "revoke": (409, "OperationAborted")}[change]):
        s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
    assert not site.is_public("a")


# The public access block


@pytest.mark.parametrize(
    ("flag", "allowed"),
    [
        ("BlockPublicAcls", ["policy", "grant"]),
        ("BlockPublicPolicy", ["list", "object"]),
        ("IgnorePublicAcls", EVERYTHING),
        ("RestrictPublicBuckets", ["policy", "list", "object"]),
    ],
)
def test_a_block_refuses_new_settings(site, s3, bucket, flag, allowed):
    with refused(404, "NoSuchPublicAccessBlockConfiguration"):
        s3.get_public_access_block(Bucket=bucket)
    site.block(s3, **{flag: True})
    flags = s3.get_public_access_block(Bucket=bucket)["PublicAccessBlockConfiguration"]
    assert (len(flags), [name for name in flags if flags[name]]) == (4, [flag])
    assert attempts(site, "carol") == allowed
    s3.delete_public_access_block(Bucket=bucket)
    assert attempts(site, "carol") == EVERYTHING


@pytest.mark.parametrize("way", ["policy", "grant", "object", "list"])
def test_a_block_suspends_existing_settings(site, s3, carol, bucket, way):
    site.put("d/a")
    {
        "policy": site.allow,
        "grant": lambda: call(carol, "PATCH", f"/v1/grants/{bucket}/d", grants={"anyone": "read"}),
        "object": lambda: site.publish("d/a"),
        "list": lambda: site.admin.put_bucket_acl(Bucket=bucket, ACL="public-read"),
    }[way]()
    flag, other = ("RestrictPublicBuckets", "IgnorePublicAcls")[:: 1 if way in ("policy", "grant") else -1]
    site.block(s3, BlockPublicAcls=True, BlockPublicPolicy=True, **{other: True})
    assert site.is_public("d/a") or site.listed("d/")
    site.block(s3, **{flag: True})
    assert (site.is_public("d/a"), site.listed("d/")) == (False, None)
    assert site.rest(None, "GET", f"/public/{bucket}/d/").status == 404
    assert "public access block" in site.cli("access", "/BUCKET/d/a")
    with refused(*DENIED):
        s3.delete_public_access_block(Bucket=bucket)
    site.admin.delete_public_access_block(Bucket=bucket)
    assert site.is_public("d/a") or site.listed("d/")


def test_enforced_ownership_disables_acls(site, s3, alice):
    key = call(alice, "POST", "/v1/keys", s3=True, level="append")
    appender = s3_client(site.daemon, (key["access_key_id"], key["key"]))
    site.name = new_bucket(appender, ObjectOwnership="BucketOwnerEnforced")

    def own(client, name):
        client.put_bucket_ownership_controls(
            Bucket=site.name, OwnershipControls={"Rules": [{"ObjectOwnership": name}]}
        )

    rules = s3.get_bucket_ownership_controls(Bucket=site.name)["OwnershipControls"]["Rules"]
    assert (rules, attempts(site, "carol")) == ([{"ObjectOwnership": "BucketOwnerEnforced"}], ["policy", "grant"])
    own(s3, "BucketOwnerPreferred")
    site.publish("a")
    with refused(409, "BucketAlreadyOwnedByYou"):
        s3.create_bucket(Bucket=site.name, ObjectOwnership="BucketOwnerEnforced")
    s3.delete_bucket_ownership_controls(Bucket=site.name)
    call(alice, "PATCH", f"/v1/grants/{site.name}", grants={"user:bob": "write"})
    for client in (appender, s3_client(site.daemon, "bob")):
        client.create_bucket(Bucket=site.name, ObjectOwnership="BucketOwnerEnforced")
        assert site.is_public("a")
    s3.create_bucket(Bucket=site.name, ObjectOwnership="BucketOwnerEnforced")
    assert not site.is_public("a")
    with refused(*DENIED):
        own(s3, "ObjectWriter")
    with refused(400, "InvalidArgument"):
        own(s3, "Nobody")
    site.admin.delete_bucket_ownership_controls(Bucket=site.name)
    assert site.is_public("a")
    with refused(400, "InvalidBucketAclWithObjectOwnership"):
        new_bucket(site.admin, ObjectOwnership="BucketOwnerEnforced", ACL="public-read")


def test_the_settings_need_a_level(site, alice, bucket):
    bob = RawS3(site.daemon, "bob")
    site.allow()
    site.block()
    reads = ("policy", "policyStatus", "publicAccessBlock", "ownershipControls")
    assert [error_of(bob("GET", f"/{bucket}?{name}")) for name in reads] == [DENIED] * 4
    call(alice, "PATCH", f"/v1/grants/{bucket}", grants={"user:bob": "write"})
    assert [bob("GET", f"/{bucket}?{name}").status for name in reads] == [200, 200, 200, 404]
    site.admin.delete_bucket_policy(Bucket=bucket)
    site.admin.delete_public_access_block(Bucket=bucket)
    for method in ("PUT", "DELETE"):
        assert [error_of(bob(method, f"/{bucket}?{name}", b"x")) for name in (reads[0], *reads[2:])] == [DENIED] * 3
