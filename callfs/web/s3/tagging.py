"""The tags of objects, which are the tags of files in the other front ends, and the tags of buckets."""

from collections.abc import Mapping

import msgspec

from callfs.metadata import user_attributes
from callfs.metadata.commands import AttributeChanges
from callfs.metadata.system_attributes import of_content
from callfs.model import IN_BUCKET, Level
from callfs.web.messages import Response
from callfs.web.s3 import keys, versioning
from callfs.web.s3.attributes import tag_headers
from callfs.web.s3.content import read_xml
from callfs.web.s3.errors import S3Error
from callfs.web.s3.lookup import find_object
from callfs.web.s3.operations import BUCKET, OBJECT, Operations
from callfs.web.s3.request import S3Request
from callfs.web.s3.xml import Node, element, xml_response

OPERATIONS = Operations()

MAX_BUCKET_TAGS = 50
_SETTING = "tagging"
_MAX_BODY_BYTES = 256 * 1024


def parse_tags(tag_set: Node) -> list[tuple[str, str]]:
    """Return the keys and values in a ``TagSet``."""
    tags = [tag.only("Key", "Value") for tag in tag_set.only("Tag").nodes]
    return [(tag.required("Key").value, tag.required("Value").value) for tag in tags]


async def _read_tag_set(request: S3Request) -> Node:
    return (await read_xml(request, "Tagging", max_bytes=_MAX_BODY_BYTES)).only("TagSet").required("TagSet")


def _tagging(tags: Mapping[str, str], headers: Mapping[str, str] | None = None) -> Response:
    found = (element("Tag", element("Key", key), element("Value", value)) for key, value in tags.items())
    return xml_response("Tagging", element("TagSet", *found), headers=headers)


@OPERATIONS.add("GetObjectTagging", "GET", OBJECT, "tagging", parameters=["versionId"])
async def get_object_tagging(request: S3Request) -> Response:
    """Report the tags of an object."""
    inode = await find_object(request)
    return _tagging(user_attributes.tags_in(inode.headers), versioning.version_headers(inode))


@OPERATIONS.add("PutObjectTagging", "PUT", OBJECT, "tagging", parameters=["versionId"])
async def put_object_tagging(request: S3Request) -> Response:
    """Replace the tags of an object."""
    await find_object(request)  # authorize the request before its body is parsed
    return Response(headers=await _replace_tags(request, tag_headers(parse_tags(await _read_tag_set(request)))))


@OPERATIONS.add("DeleteObjectTagging", "DELETE", OBJECT, "tagging", parameters=["versionId"])
async def delete_object_tagging(request: S3Request) -> Response:
    """Remove the tags of an object."""
    return Response(status=204, headers=await _replace_tags(request, {}))


async def _replace_tags(request: S3Request, tags: dict[str, str]) -> dict[str, str]:
    inode, version_id = await find_object(request), request.query.get("versionId")
    path, changes = keys.path_of(request.bucket, request.key) or inode.path, {user_attributes.ALL_TAGS: "", **tags}
    if inode.is_directory:
        headers = user_attributes.with_changes(of_content(inode.headers), changes) or {}
        inode = await request.fs.buckets.put_marker(request.principal, path, headers, IN_BUCKET)
    elif version_id is None:
        inode = await request.session.set_attributes(path, AttributeChanges(headers=changes), IN_BUCKET)
    else:
        inode = await versioning.change_version(request, path, version_id, changes)
    return versioning.version_headers(inode)


@OPERATIONS.add("GetBucketTagging", "GET", BUCKET, "tagging")
async def get_bucket_tagging(request: S3Request) -> Response:
    """Report the tags of a bucket."""
    buckets = request.fs.buckets
    stored = await buckets.setting(await buckets.find(request.principal, request.bucket_path, Level.READ), _SETTING)
    if stored is None:
        raise S3Error("NoSuchTagSet", "the bucket has no tags", BucketName=request.bucket)
    return _tagging(msgspec.msgpack.decode(stored, type=dict[str, str]))


@OPERATIONS.add("PutBucketTagging", "PUT", BUCKET, "tagging")
async def put_bucket_tagging(request: S3Request) -> Response:
    """Replace the tags of a bucket."""
    await request.fs.buckets.find(request.principal, request.bucket_path, Level.MANAGE)
    await set_bucket_tags(request, bucket_tags(await _read_tag_set(request)))
    return Response(status=204)


@OPERATIONS.add("DeleteBucketTagging", "DELETE", BUCKET, "tagging")
async def delete_bucket_tagging(request: S3Request) -> Response:
    """Remove the tags of a bucket."""
    await set_bucket_tags(request, {})
    return Response(status=204)


def bucket_tags(tag_set: Node) -> dict[str, str]:
    """Validate the tags of a bucket."""
    tags = parse_tags(tag_set)
    if len(tags) > MAX_BUCKET_TAGS or len(dict(tags)) < len(tags):
        raise S3Error("InvalidTag", f"a bucket can have up to {MAX_BUCKET_TAGS} tags, with different keys")
    longest = user_attributes.MAX_TAG_KEY_CHARACTERS, user_attributes.MAX_TAG_VALUE_CHARACTERS
    if any(not 0 < len(key) <= longest[0] or len(value) > longest[1] for key, value in tags):
        raise S3Error("InvalidTag", "a tag's key has 1 to {} characters, and its value up to {}".format(*longest))
    return dict(tags)


async def set_bucket_tags(request: S3Request, tags: Mapping[str, str]) -> None:
    """Store the tags of the request's bucket."""
    value = msgspec.msgpack.encode(tags) if tags else None
    await request.fs.buckets.set_setting(request.principal, request.bucket_path, _SETTING, value)
