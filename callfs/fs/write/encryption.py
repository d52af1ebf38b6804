"""The demands that new content be encrypted: that of a write, and the default encryption of its bucket."""

from callfs import paths
from callfs.errors import BadRequest, Conflict
from callfs.metadata.buckets.settings import has_default_encryption
from callfs.storage.context import StorageContext

_CAUSE = "this server does not encrypt its disks at present"
_REMEDY = "an administrator can run 'callfs encryption enable'"


def encryption_unavailable() -> BadRequest:
    """Return the error for a request that demands encryption. S3 clients have always received 501 for it."""
    return BadRequest(f"AES256 encryption was requested, but {_CAUSE}; {_REMEDY}", s3_code="NotImplemented")


async def refuse_plaintext(context: StorageContext, path: str, is_demanded: bool) -> None:
    """
    Raise an error unless plaintext may be stored at ``path``. The caller must have checked the access to it.

    :param is_demanded: whether the write itself demands encryption.
    :raises callfs.errors.BadRequest: it does.
    :raises callfs.errors.Conflict: the bucket does.
    """
    if is_demanded:
        raise encryption_unavailable()
    # Only a store that has had a key can have such a bucket.
    if (await context.encryption()).fingerprints and paths.depth(path) > 1:
        name, checked = path.split("/", 2)[1], context.cache.plaintext_buckets
        if name in checked:
            return
        bucket = await context.metadata.get(paths.join(paths.ROOT, name))
        if bucket is not None and has_default_encryption(bucket):
            raise Conflict(
                f"the bucket {name} has the default encryption AES256, but {_CAUSE}; "
                f"delete that setting with DeleteBucketEncryption, or {_REMEDY}",
                s3_code="InvalidBucketState",
            )
        checked.add(name)
