"""
The S3 view of inodes: buckets, entity tags and implicit directories.

``:etag`` holds the entity tag without quotes. ``:checksum`` holds the algorithm, type and value of the client's
checksum, separated by spaces. Copies keep both, and a write through another front end drops them.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from callfs.errors import FileNotFound
from callfs.metadata.system_attributes import ETAG, IMPLICIT, belongs_to_inode
from callfs.model import Inode

_EMPTY_MD5 = "d41d8cd98f00b204e9800998ecf8427e"


def etag_of(inode: Inode) -> str:
    """
    Return the S3 entity tag, with its quotes.

    A file from another front end has no MD5. Its tag has the form of a multipart upload's, so that clients do not
    take it for one.
    """
    if inode.headers and ETAG in inode.headers:
        return f'"{inode.headers[ETAG]}"'
    return f'"{_EMPTY_MD5}"' if inode.content_id is None else f'"{inode.content_id}-1"'


def without_digests(file: Inode) -> Inode:
    """Return a file as it is listed for a principal who cannot read it: without its digests, headers and tags."""
    kept = {name: value for name, value in (file.headers or {}).items() if belongs_to_inode(name)}
    return replace(file, headers=kept or None)


def is_implicit(inode: Inode) -> bool:
    """Return whether an inode is a directory that exists only as the parent of its entries."""
    return inode.headers is not None and IMPLICIT in inode.headers


def bucket_of(chain: Sequence[Inode], path: str) -> Inode:
    """
    Return the bucket among the existing inodes along a path, root first.

    :raises callfs.errors.FileNotFound: the bucket does not exist.
    """
    if len(chain) < 2 or not chain[1].is_directory:
        raise FileNotFound(f"the bucket {path.split('/')[1]} does not exist", s3_code="NoSuchBucket")
    return chain[1]
