"""Imports from S3 servers that differ from moto."""

import gzip
from datetime import datetime

import pytest

from tests.acceptance.importing.conftest import importing, remote_files
from tests.support.foreign_bucket import MODIFIED, REGION, foreign_bucket

pytestmark = pytest.mark.slow

URL = "s3://bucket"
FILES = dict.fromkeys(("a", "b/1", "b/2", "b/3", "c", "d", "e"), b"content")


@pytest.mark.parametrize(
    ("element", "parameter"),
    [("NextContinuationToken", "continuation-token"), ("NextMarker", "marker"), (None, "marker")],
)
def test_every_page_is_imported(node, admin, top, element, parameter):
    with foreign_bucket(FILES, element=element, parameter=parameter) as server:
        importing(node, URL, top, **server.environment)
    assert remote_files(admin, top) == FILES


@pytest.mark.parametrize("element", ["NextContinuationToken", "NextMarker"])
def test_a_listing_that_cannot_be_continued_fails(node, top, element):
    with foreign_bucket(FILES, element=element, parameter=None) as server:
        assert "listing is incomplete" in importing(node, URL, top, status=1, **server.environment).stderr


@pytest.mark.parametrize("page_size", [1, 1000])
def test_a_directory_wins_over_an_object_of_its_name(node, admin, top, page_size):
    files = dict.fromkeys(("d/f", *(f"d-{number}" for number in range(20))), b"content")
    with foreign_bucket(files | {"d": b"object"}, page_size=page_size) as server:
        done = importing(node, "--jobs", "1", URL, top, status=1, **server.environment)
    assert remote_files(admin, top) == files
    assert "1 error" in done.stdout


def test_region(node, admin, top):
    with foreign_bucket({"a": b"1"}) as server:
        importing(node, URL, top, **server.environment | {"AWS_REGION": REGION, "AWS_DEFAULT_REGION": "us-east-1"})
    assert remote_files(admin, top) == {"a": b"1"}


def test_the_stored_bytes_are_imported(node, admin, top):
    files = {"packed": gzip.compress(b"text" * 100), "plain": b"text"}
    with foreign_bucket(files, {"packed": {"Content-Encoding": "gzip"}}) as server:
        importing(node, URL, top, **server.environment)
    assert remote_files(admin, top) == files
    assert node.client().get(f"{top}/packed")["Content-Encoding"] == "gzip"


def test_an_unusable_header_costs_only_itself(node, admin, top):
    usable = {"Content-Disposition": 'attachment; filename="Grüße 1.pdf"', "x-amz-meta-a": "b"}
    with foreign_bucket(
        {"f": b"1"}, {"f": {"Content-Language": "x" * 1025, "x-amz-meta-a+b": "c"} | usable}
    ) as server:
        done = importing(node, URL, top, status=1, **server.environment)
    assert "without its header Content-Language, metadata a+b:" in done.stderr
    assert admin.stat(f"{top}/f").metadata == {"a": "b"}
    assert node.client().get(f"{top}/f")["Content-Disposition"] == 'attachment; filename="Grüße 1.pdf"'


def test_the_modification_time_of_rclone(node, admin, top):
    old = "2001-09-09T01:46:40.123456Z"
    times = {"1000000000.123456789": old, old: old, "nan": MODIFIED, "999999999999": MODIFIED}
    with foreign_bucket(dict.fromkeys(times, b"1"), {each: {"x-amz-meta-mtime": each} for each in times}) as server:
        for options, downloads in (((), 4), ((), 4), (("--checksum",), 8)):
            importing(node, *options, URL, top, **server.environment)
            assert len(server.downloads) == downloads
            for name, time in times.items():
                assert admin.stat(f"{top}/{name}").mtime == datetime.fromisoformat(time)
        server.objects[old], server.headers[old] = b"2", {"x-amz-meta-mtime": "5"}
        importing(node, URL, top, **server.environment)
    assert admin.read(f"{top}/{old}") == b"2"


def test_archived_objects(node, admin, top):
    headers = {
        "cold": {"x-amz-storage-class": "DEEP_ARCHIVE"},
        "restoring": {"x-amz-storage-class": "GLACIER", "x-amz-restore": 'ongoing-request="true"'},
        "restored": {"x-amz-storage-class": "GLACIER", "x-amz-restore": 'ongoing-request="false"'},
        "instant": {"x-amz-storage-class": "GLACIER_IR"},
    }
    with foreign_bucket(dict.fromkeys(headers, b"1"), headers) as server:
        for options in (("--dry-run",), ()):
            assert importing(node, *options, URL, top, status=1, **server.environment).stderr.count("archived") == 2
    assert set(remote_files(admin, top)) == {"restored", "instant"}


def test_an_overwrite_that_keeps_the_size_and_the_mtime(node, admin, top):
    with foreign_bucket({}, {"f": {"x-amz-meta-mtime": "5"}}) as server:
        # The third upload has the same content, which is compared only once.
        for content, salt, downloads in ((b"1", b"", 1), (b"2", b"", 3), (b"2", b"x", 4), (b"2", b"x", 4)):
            server.objects["f"], server.etag_salt = content, salt
            importing(node, URL, top, **server.environment)
            assert (admin.read(f"{top}/f"), len(server.downloads)) == (content, downloads)


def test_tags_that_the_server_does_not_count(node, admin, top):
    with foreign_bucket({"a": b"1", "b": b"2"}) as server:
        server.refusals, server.tags = {"policy": (501, "NotImplemented")}, {"b": {"k": "v"}}
        assert importing(node, URL, top, **server.environment).stderr == ""
    assert admin.stat(f"{top}/b").tags == {"k": "v"}


@pytest.mark.parametrize("failing", ["a", "b"])
@pytest.mark.parametrize("failure", [(500, "InternalError"), (403, "AccessDenied"), (None, "")])
@pytest.mark.full_if(failing="b", failure=[(500, "InternalError"), (None, "")])
def test_a_failed_tag_request_costs_only_its_object(node, admin, top, failing, failure):
    with foreign_bucket(dict.fromkeys("abc", b"1")) as server:
        server.refusals = {"policy": (501, "NotImplemented"), f"{failing}?tagging": failure}
        server.tags = {key: {"k": key} for key in "abc"}
        done = importing(node, URL, top, status=1, AWS_MAX_ATTEMPTS="1", **server.environment)
        assert f"{URL}/{failing}: imported without its tags" in done.stderr
        assert {key: admin.stat(f"{top}/{key}").tags or {} for key in "abc"} == server.tags | {failing: {}}
        del server.refusals[f"{failing}?tagging"]
        assert importing(node, URL, top, **server.environment).stderr == ""
        assert {key: admin.stat(f"{top}/{key}").tags for key in "abc"} == server.tags
        server.refusals[f"{failing}?tagging"] = failure
        importing(node, "--overwrite", URL, top, status=1, AWS_MAX_ATTEMPTS="1", **server.environment)
        assert {key: admin.stat(f"{top}/{key}").tags for key in "abc"} == server.tags


@pytest.mark.parametrize("failure", [(501, "NotImplemented"), (400, "InvalidArgument"), (403, "AccessDenied")])
def test_a_server_that_shows_no_tags(node, admin, top, failure):
    with foreign_bucket(FILES) as server:
        server.refusals = {"policy": (501, "NotImplemented"), "tagging": failure}
        done = importing(node, URL, top, **server.environment)
    assert ("the tags of objects" in done.stderr, remote_files(admin, top)) == (failure[0] != 501, FILES)


def test_a_refused_check_is_reported_and_removes_nothing(node, admin, top):
    with foreign_bucket({"f": b"1"}) as server:
        server.refusals, server.tags = {"policy": (501, "NotImplemented")}, {"f": {"k": "v"}}
        importing(node, URL, top, **server.environment)
        server.refusals = dict.fromkeys(("policy", "versioning", "versions", "tagging"), (403, "AccessDenied"))
        assert importing(node, URL, top, **server.environment).stderr == (
            "callfs import: not imported, and could not be checked: the bucket's policy, versioning, tags, "
            "the tags of objects, old versions (AccessDenied)\n"
        )
        assert admin.stat(f"{top}/f").tags == {"k": "v"}
        server.headers["f"] = {"x-amz-tagging-count": "1"}
        assert "imported without its tags" in importing(node, URL, top, status=1, **server.environment).stderr
        assert admin.stat(f"{top}/f").tags == {"k": "v"}


def test_metadata_that_the_server_withholds(node, top):
    with foreign_bucket({"f": b"1"}, {"f": {"x-amz-missing-meta": "1"}}) as server:
        for options, text in ((("--dry-run",), "would be imported without"), ((), ": imported without")):
            assert text in importing(node, *options, URL, top, status=1, **server.environment).stderr


def test_the_tags_of_a_user_outlast_a_run_that_cannot_read_tags(node, admin, top):
    with foreign_bucket({"f": b"1"}) as server:
        server.refusals, server.tags = {"policy": (501, "NotImplemented")}, {"f": {"k": "v"}}
        importing(node, URL, top, **server.environment)
        admin.change(f"{top}/f", tags={"k": "mine"})
        server.refusals["f?tagging"] = (500, "InternalError")
        importing(node, URL, top, status=1, AWS_MAX_ATTEMPTS="1", **server.environment)
        del server.refusals["f?tagging"]
        importing(node, URL, top, **server.environment)
    assert admin.stat(f"{top}/f").tags == {"k": "mine"}


def test_a_copy_that_a_user_has_replaced_is_kept(node, admin, top):
    with foreign_bucket({"f": b"1"}) as server:
        server.refusals, server.tags = {"policy": (501, "NotImplemented")}, {"f": {"k": "v"}}
        importing(node, URL, top, **server.environment)
        admin.write(f"{top}/f", b"edited")
        assert "not a replaceable copy" in importing(node, URL, top, status=5, **server.environment).stderr
    assert remote_files(admin, top) == {"f": b"edited"}
