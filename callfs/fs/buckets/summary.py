"""The S3 state that affects a path, for its policy and its usage."""

from collections.abc import Sequence
from typing import NamedTuple

from callfs import paths
from callfs.fs.access import access_to
from callfs.fs.buckets.lifecycle import Lifecycles, Rule
from callfs.fs.context import FileContext
from callfs.fs.open_multipart import UnfinishedMultipart
from callfs.metadata.buckets.multipart import may_inspect, state_of
from callfs.metadata.buckets.versioning import VERSIONS, Versioning, access_to_noncurrent, versioning_of
from callfs.metadata.quotas import NOTHING, Totals
from callfs.metadata.records import truncated
from callfs.model import Inode, Level, Principal


class BucketPolicy(NamedTuple):
    """
    The settings of a bucket that keep or delete files in one of its directories.

    :param rules: the enabled lifecycle rules whose prefix overlaps the directory.
    :param rules_user: the user who set them.
    :param are_rules_stopped: whether that user or their key is no longer valid.
    """

    bucket: str
    versioning: Versioning | None
    rules: Sequence[Rule] = ()
    rules_user: str | None = None
    are_rules_stopped: bool = False


async def bucket_policy(context: FileContext, path: str) -> BucketPolicy | None:
    """Return the settings for a directory, or ``None`` if it has none. No permissions are checked."""
    chain, lifecycles = await context.metadata.get_chain(path), Lifecycles(context)
    if len(chain) < 2:
        return None
    bucket, versioning, lifecycle = chain[1].path, versioning_of(chain), await lifecycles.get(chain[1])
    key = f"{path}/"[len(bucket) + 1 :]
    rules = [
        rule
        for rule in (lifecycle.enabled if lifecycle else ())
        if key.startswith(rule.filter.prefix or "") or (rule.filter.prefix or "").startswith(key)
    ]
    if lifecycle is None or not rules:
        return None if versioning is None else BucketPolicy(bucket, versioning)
    return BucketPolicy(bucket, versioning, rules, lifecycle.user, await lifecycles.principal_of(lifecycle) is None)


async def bucket_usage(context: FileContext, principal: Principal, path: str, limit: int) -> tuple[Totals, bool]:
    """
    Add up the noncurrent versions and the parts of uploads at and below a path, as far as the principal sees them.

    :param limit: the maximum number of versions to examine.
    :return: the totals, and whether they are complete.
    """
    metadata, total = context.metadata, NOTHING
    chain = await metadata.get_chain(path)
    async for upload in UnfinishedMultipart(context).within(path, chain):
        assert upload.path is not None
        if may_inspect(await access_to(metadata, principal, upload.path), upload.item, upload.path):
            total += state_of(upload.item).parts
    if len(chain) > 1 and versioning_of(chain) is None:
        return total, True
    prefix = paths.subtree_start(path) if chain[-1].is_directory else path
    records = await VERSIONS.read_page(metadata, truncated(prefix), limit=limit + 1)
    chains: dict[str, Sequence[Inode]] = {}
    for version in (record.value for record in records[:limit]):
        if version.file is None or not paths.is_within(version.path, path):
            continue
        if (parent := paths.parent(version.path)) not in chains:
            chains[parent] = () if principal.is_admin else await metadata.get_chain(parent)
        access = access_to_noncurrent(principal, chains[parent], version.file, version.at)
        if access is not None and access.level >= Level.READ:
            total += Totals(1, version.file.size)
    return total, len(records) <= limit
