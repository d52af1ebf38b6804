"""
Keeps a shared upload and the file that it will replace from both counting against their user's quota.

An upload is never credited with more than its parts, so the user's files still cannot exceed the quota.
"""

from collections import Counter

from callfs import paths
from callfs.fs.usage.open_uploads import OpenUploads
from callfs.metadata.decisions.tree.quotas import write_demands
from callfs.metadata.interfaces import IMetadataStore
from callfs.model import Principal


async def overwritten_bytes(
    metadata: IMetadataStore,
    uploads: OpenUploads,
    principal: Principal,
    at: int,
    completed_id: str,
    arriving: dict[str, int],
) -> int:
    """
    Return how many bytes of the principal's shared uploads take the place of existing content.

    :param principal: a user with a quota.
    :param completed_id: an upload to omit, because its completion deducts all its parts.
    :param arriving: the size of a part that is about to be added, by the path of its upload.
    """
    uploaded, total = Counter(arriving), 0
    for upload in (await uploads.shared(metadata)).within(paths.ROOT, principal.user):
        if upload.id != completed_id:
            uploaded[upload.path] += upload.parts.bytes
    for path, size in (+uploaded).items():
        chain = await metadata.get_chain(path)
        if chain[-1].path == path and not chain[-1].is_directory:
            of_user = write_demands(principal, path, chain, chain[-1], 0, at)[-1]
            total += min(size, -of_user.growth.bytes)
    return total
