"""Describes the expiry policies of directories, and counts the files that one affects."""

from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass

from msgspec.structs import replace

from callfs import paths
from callfs.fs.context import FileContext
from callfs.metadata.history.expiry import Expiring, expiry_along, nearest_expiry
from callfs.metadata.interfaces import IMetadataStore
from callfs.model import Inode, Principal
from callfs.permissions import Access

MAX_COUNTED = 50_000
"""The number of entries after which a count stops."""
_PAGE_SIZE = 500


@dataclass(frozen=True)
class ExpiryView:
    """
    The expiry policy in effect at a directory. See :class:`callfs.metadata.history.expiry.ExpiryPolicy`.

    :param source: the directory that sets it.
    :param is_stopped: whether its user is gone, or no longer manages that directory.
    """

    after: int
    source: str
    user: str
    since: int
    is_stopped: bool


@dataclass(frozen=True)
class Affected:
    """
    The number of files that will expire by a policy.

    :param is_complete: false if the directory has more entries than were examined.
    """

    files: int
    is_complete: bool


class ExpiryPolicies:
    """The expiry policies. No method checks permissions."""

    def __init__(self, context: FileContext) -> None:
        self._context = context

    async def principal_of(self, expiring: Expiring) -> Principal | None:
        """Return the principal that applies a policy, or ``None`` if the policy has stopped."""
        principal = await self._context.users.for_rules(expiring.policy.user, expiring.policy.account_id)
        return principal if principal is not None and expiring.is_managed_by(principal) else None

    async def view(self, chain: Sequence[Inode]) -> ExpiryView | None:
        """Return the policy at the end of a chain of directories, root first."""
        if (found := nearest_expiry(chain)) is None:
            return None
        policy = found.policy
        is_stopped = bool(policy.after) and await self.principal_of(found) is None
        return ExpiryView(policy.after, found.directory.path, policy.user, policy.since, is_stopped)

    async def count(self, ancestors: Sequence[Inode], viewer: Principal) -> Affected | None:
        """
        Count the files below the end of a chain that expire by the policy in effect there, if there is one.

        :param viewer: who asks. Files that they cannot see are not counted.
        """
        expiring = expiry_along(ancestors)
        if expiring is None or (principal := await self.principal_of(expiring)) is None:
            return None
        metadata, top, files, after = self._context.metadata, ancestors[-1], 0, ""
        for _ in range(MAX_COUNTED // _PAGE_SIZE):
            page = await metadata.walk_below(top.id, after, _PAGE_SIZE)
            async for found in chains_of(metadata, top, page):
                chain = (*ancestors, *found[len(ancestors) :])  # in a dry run, the policy is not stored
                if expiry_along(chain) == Expiring(expiring.policy, chain[: len(expiring.chain)]):
                    is_visible = Access.along(viewer, chain).inode is chain[-1]
                    files += is_visible and expiring.reaches(chain) and Access.along(principal, chain).may_delete()
            if len(page) < _PAGE_SIZE:
                return Affected(files, is_complete=True)
            after = page[-1].path
        return Affected(files, is_complete=False)


async def chains_of(metadata: IMetadataStore, top: Inode, page: Sequence[Inode]) -> AsyncIterator[Sequence[Inode]]:
    """Yield the inodes along the path of each file in a page of ``walk_below``, unless its parent has moved."""
    chains: dict[str, Sequence[Inode]] = {}
    for each in page:
        inode = replace(each, path=top.path + each.path.removeprefix(paths.ELLIPSIS))
        if paths.is_too_long(inode.path):
            continue
        if inode.parent_id not in chains:
            chains[inode.parent_id] = await metadata.get_chain(paths.parent(inode.path))
        if (ancestors := chains[inode.parent_id])[-1].id != inode.parent_id:
            continue
        if inode.is_directory:
            chains[inode.id] = (*ancestors, inode)
        else:
            yield (*ancestors, inode)
