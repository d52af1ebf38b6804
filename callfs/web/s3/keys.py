"""
Bucket names and keys, and their mapping to paths.

Leading slashes are dropped, as in MinIO. Otherwise a key is stored exactly or refused, because resolving ``..``
could lead to another bucket.
"""

import re
from collections.abc import Sequence
from typing import NamedTuple
from urllib.parse import unquote_to_bytes

from callfs import paths
from callfs.bucket_names import NEW_BUCKET_RULE, is_new_bucket_name
from callfs.errors import InvalidPath
from callfs.web.s3.errors import S3Error

MAX_KEY_BYTES = 1024
"""The limit for new keys. Longer paths from other front ends can be read and deleted."""

_BUCKET = re.compile(r"(?!\.\.?\Z)[A-Za-z0-9._-]{1,255}")
_SIMPLE_KEY = re.compile(r"[\w-][\w.-]*(?:/[\w-][\w.-]*)*", re.ASCII)


class Address(NamedTuple):
    """The decoded bucket and key of a request. Either may be empty."""

    bucket: str
    key: str
    is_virtual_host: bool = False


def address_of(host: str, target: str, domains: Sequence[str]) -> Address:
    """
    Return what a request refers to.

    :param target: the path of the request target, percent-encoded and read as Latin-1.
    :param domains: the domains whose subdomains name buckets.
    """
    if domains:
        name = host.lower().partition(":")[0]
        for domain in () if name in domains else sorted(domains, key=len, reverse=True):
            if name.endswith("." + domain):
                return Address(name[: -len(domain) - 1], without_root(decode(target[1:])), is_virtual_host=True)
    bucket, _, key = decode(target[1:]).partition("/")
    if key and not bucket:
        raise S3Error("InvalidURI", "the URL has a key, but no bucket")
    return Address(bucket, without_root(key))


def without_root(key: str) -> str:
    """Drop a key's leading slashes. A key of only slashes stays invalid, or it would name its bucket."""
    return key.lstrip("/") or key


def decode(text: str) -> str:
    """Percent-decode a part of a URL that was read as Latin-1. A plus sign stays what it is."""
    if text.isascii() and "%" not in text:
        return text
    try:
        return unquote_to_bytes(text.encode("latin-1")).decode()
    except UnicodeError:
        raise S3Error("InvalidURI", "the URL is not valid UTF-8") from None


def is_bucket_name(name: str) -> bool:
    """Return whether a top-level directory with this name is a bucket."""
    return _BUCKET.fullmatch(name) is not None


def bucket_path(name: str) -> str:
    """Return the path of a bucket."""
    if not is_bucket_name(name):
        raise S3Error("InvalidBucketName", "a bucket name consists of letters, digits, '.', '_' and '-'")
    return "/" + name


def check_new_bucket_name(name: str) -> None:
    """Apply Amazon's rules for the names of new buckets."""
    if not is_new_bucket_name(name):
        raise S3Error("InvalidBucketName", f"a new bucket's name needs {NEW_BUCKET_RULE}", BucketName=name)


def refuse_parent_segment(key: str) -> None:
    """Refuse a key that has a ``..`` segment."""
    try:
        paths.refuse_parent_segment(key)
    except InvalidPath as error:
        raise S3Error("InvalidArgument", f"the key is not a valid path: {error.message}") from None


def path_of(bucket: str, key: str) -> str | None:
    """Return the path of a key, or ``None`` if it cannot exist. The key ``d/`` has the path of the directory."""
    refuse_parent_segment(key)
    try:
        return _path(bucket, key)
    except InvalidPath:
        return None


def path_for_writing(bucket: str, key: str) -> str:
    """Return the path of a key that is being written, or refuse the key."""
    if len(key.encode()) > MAX_KEY_BYTES:
        raise S3Error("KeyTooLongError", f"the key is longer than {MAX_KEY_BYTES} bytes")
    try:
        return _path(bucket, key)
    except InvalidPath as error:
        raise S3Error("InvalidArgument", f"the key is not a valid path: {error.message}") from None


def _path(bucket: str, key: str) -> str:
    path = f"{bucket_path(bucket)}/{key.removesuffix('/')}"
    is_simple = len(key) <= paths.MAX_SEGMENT_BYTES and _SIMPLE_KEY.fullmatch(key)
    if not is_simple and paths.canonical(path) != path:
        raise InvalidPath("it has an empty, '.' or '..' segment")
    return path
