"""Creation of the buckets in ``s3.buckets`` while a node starts."""

from contextlib import suppress

from twisted.logger import Logger

from callfs.config.schema import PUBLIC_SUFFIX, Config
from callfs.errors import FileAlreadyExists, FileNotFound, StartupError
from callfs.fs.filesystem import Filesystem
from callfs.model import ROOT_USER, Inode, Principal
from callfs.publishing import publication_of
from callfs.runtime.deferreds import returns_deferred

_log = Logger()


@returns_deferred
async def create_buckets(config: Config, filesystem: Filesystem) -> None:
    """
    Create the missing buckets for the root user or the first administrator. An existing bucket is never changed.

    :raises StartupError: a file has the name of a bucket.
    """
    owner = Principal(next(iter(config.auth.administrators()), ROOT_USER), is_admin=True, via="job")
    for entry in config.s3.buckets:
        name = entry.removesuffix(PUBLIC_SUFFIX)
        path, is_public = "/" + name, name != entry
        try:
            bucket = await filesystem.buckets.find(owner, path)
        except FileNotFound:
            with suppress(FileAlreadyExists):  # by a file, or by another node that is starting
                # One command, because a bucket that a crash had left private would never be published.
                await filesystem.buckets.create(owner, path, is_public, ignores_acls=not is_public)
            try:
                bucket = await filesystem.buckets.find(owner, path)
            except FileNotFound:
                raise StartupError(
                    f"the bucket {name} cannot be created, because {path} is a file. Start without this bucket, "
                    "and rename the file"
                ) from None
        await _report_differences(filesystem, bucket, name, is_public)


async def _report_differences(filesystem: Filesystem, bucket: Inode, name: str, is_public: bool) -> None:
    owner = await filesystem.users.resolve(bucket.owner)
    if owner is not None and not owner.is_admin:
        _warn(name, f"belongs to {bucket.owner}, who can read and change its objects")
    if is_public and not await _allows_downloads(filesystem, bucket):
        _warn(
            name,
            f"stays private, wholly or in part: {PUBLIC_SUFFIX} applies only to a new bucket. To publish it, "
            "set a bucket policy",
        )


async def _allows_downloads(filesystem: Filesystem, bucket: Inode) -> bool:
    policy = await filesystem.publishing.policy_of(bucket)
    is_suspended = publication_of(bucket).blocks.restrict_public_buckets
    return policy is not None and policy.allows_downloads_below("") and not is_suspended


def _warn(name: str, reason: str) -> None:
    _log.warn(
        "the bucket {bucket} already exists and {reason}", event="bucket_left_unchanged", bucket=name, reason=reason
    )
