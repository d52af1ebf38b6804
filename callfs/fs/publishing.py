"""Public access: changing a bucket's policy, ACLs and public access block, and reading without credentials."""

from collections.abc import Sequence
from typing import Any

from msgspec.structs import replace

from callfs import paths
from callfs.errors import Conflict, FileNotFound, PermissionDenied
from callfs.fs.access import access_to
from callfs.fs.context import FileContext
from callfs.fs.entry_points import candidates_of
from callfs.fs.grants import change_grants
from callfs.fs.read import Admit, open_with_retry
from callfs.fs.types import OpenFile
from callfs.grants import ANYONE, settings_of
from callfs.metadata.buckets.objects import bucket_of
from callfs.metadata.buckets.publishing import (
    CreateAclToken,
    SetObjectAcl,
    SetPublication,
    acl_request,
    first_private,
    has_public_acl,
    is_public,
)
from callfs.metadata.buckets.times import arrival_of, with_arrival
from callfs.metadata.decisions.tree.publishing import not_a_publisher, object_acl_refusal
from callfs.metadata.interfaces import StoredFile
from callfs.metadata.user_attributes import ALL_TAGS, tags_in, with_changes
from callfs.model import ROOT_INODE, Inode, InodeType, Level, Principal
from callfs.permissions import OTHERS_MAY_READ, Access
from callfs.publishing import (
    LISTER,
    NO_POLICY,
    VISITOR,
    AccessBlock,
    Ownership,
    PublicPolicy,
    Publishers,
    escaped,
    prefix_of,
    publication_of,
)
from callfs.storage.placement.rules import backend_type


class Publishing:
    """
    The public access to buckets and objects.

    S3 clients see the grants to ``anyone`` in a bucket as statements of its policy, and revoke them by omitting
    those. In turn, :class:`callfs.fs.grants.Grants` reports and revokes policies and ACLs as grants to ``anyone``.
    """

    def __init__(self, context: FileContext) -> None:
        self._context = context

    # Reading without credentials.

    async def stat(self, path: str) -> Inode:
        """Return a public file, or raise :class:`FileNotFound`."""
        chain = await self._context.metadata.get_chain(path)
        return with_arrival(public_file(chain, path), arrival_of(chain[:-1]))

    async def open(self, path: str, admit: Admit | None = None) -> OpenFile:
        """Open a public file. Raises the errors of :meth:`stat` and :func:`callfs.fs.read.open_with_retry`."""

        async def find() -> StoredFile:
            chain, content = await self._context.metadata.get_likely_chain(path, True)
            return StoredFile(with_arrival(public_file(chain, path), arrival_of(chain[:-1])), content)

        opened = await open_with_retry(self._context, find, admit, is_download=True)
        self._context.metrics.file_operation("read", backend_type(opened.inode))
        return opened

    # Buckets.

    async def policy_of(self, bucket: Inode) -> PublicPolicy | None:
        """Return a bucket's policy including its grants to ``anyone``, or ``None``. No permissions are checked."""
        policy = publication_of(bucket).policy
        for directory in await self._granted(bucket):
            if not _covers(old := policy or NO_POLICY, prefix := prefix_of(directory)):
                policy = PublicPolicy((*old.downloads, escaped(prefix) + "*"), (*old.listings, prefix), True)
        return policy

    async def set_policy(self, principal: Principal, bucket: Inode, policy: PublicPolicy | None) -> None:
        """
        Replace a bucket's policy, and revoke the grants to ``anyone`` that the new one does not include.

        :raises callfs.errors.Conflict: a grant on the root would keep the bucket public. Nothing was changed.
        :raises callfs.errors.PermissionDenied: see :class:`SetPublication`. Nothing was changed.
        """
        path, granted = bucket.path, await self._granted(bucket)
        revoked = [each for each in granted if not _covers(policy or NO_POLICY, prefix_of(each))]
        if paths.ROOT in revoked:
            message = f"{path} stays public through the grant on /; run 'callfs revoke / anyone'"
            raise Conflict(message, s3_code="InvalidBucketState")
        for directory in revoked:
            if (await access_to(self._context.metadata, principal, directory)).level_at(directory) < Level.MANAGE:
                raise PermissionDenied(f"{directory} is granted to anyone, and revoking that needs manage on it")

        async def apply() -> None:
            if policy is not None or publication_of(bucket).policy is not None:
                await self._change(principal, path, policy=policy)
            for directory in revoked:
                await change_grants(self._context, principal, directory, {ANYONE: Level.NONE})

        await self._context.background.run(apply())

    async def set_listed(self, principal: Principal, bucket: Inode, is_listed: bool) -> None:
        """Give a bucket the ACL ``public-read``, or take it away. Raises the errors of :class:`SetPublication`."""
        if publication_of(bucket).is_listed or is_listed:
            await self._change(principal, bucket.path, is_listed=is_listed)

    async def set_block(self, principal: Principal, bucket: Inode, block: AccessBlock | None) -> None:
        """Replace or delete a bucket's public access block. Raises the errors of :class:`SetPublication`."""
        if block is not None or publication_of(bucket).block is not None:
            await self._change(
                principal, bucket.path, block=block, has_public_grants=bool(await self._granted(bucket))
            )

    async def set_ownership(self, principal: Principal, bucket: Inode, ownership: Ownership | None) -> None:
        """Replace or delete a bucket's object ownership. Raises the errors of :class:`SetPublication`."""
        if ownership is not publication_of(bucket).ownership:
            await self._change(principal, bucket.path, ownership=ownership)

    async def set_first_ownership(self, creator: Principal, bucket: Inode, ownership: Ownership) -> None:
        """Like :meth:`set_ownership`, for a new bucket. Any key may set it."""
        await self.set_ownership(replace(creator, level=Level.MANAGE), bucket, ownership)

    async def set_publishers(self, principal: Principal, path: str, publishers: Publishers | None) -> None:
        """Set who may publish in a bucket. Raises the errors of :class:`SetPublication`."""
        await self._change(principal, path, publishers=publishers)

    def check_may_publish_new(self, principal: Principal, path: str) -> None:
        """Check that a principal could publish a bucket after creating it."""
        is_manager = self._context.users.managers_may_publish and principal.level >= Level.MANAGE
        if not (principal.is_admin or is_manager):
            raise not_a_publisher(path, "managers", by_acl=True)

    async def _granted(self, bucket: Inode) -> list[str]:
        """Return the directories whose grants to ``anyone`` reach into a bucket."""
        metadata = self._context.metadata
        found = list((await candidates_of(metadata, VISITOR)).within(bucket.path))
        (root,) = await metadata.get_chain(paths.ROOT)
        is_inherited = ANYONE in settings_of(root).grants and bucket.mode & OTHERS_MAY_READ
        return [paths.ROOT, *found] if is_inherited else found

    async def _change(self, principal: Principal, path: str, **fields: Any) -> None:
        context = self._context
        command = SetPublication(
            at=context.now(),
            principal=principal,
            path=path,
            managers_may_publish=context.users.managers_may_publish,
            **fields,
        )
        await context.background.shield(context.metadata.apply(command))

    # Objects.

    async def has_acl(self, file: Inode) -> bool:
        """Return whether a file is live and its ``public-read`` is in effect. No permissions are checked."""
        chain = await self._context.metadata.get_chain(file.path)
        has_acl = chain[-1].id == file.id and has_public_acl(chain)
        return has_acl and not publication_of(chain[1]).blocks.ignore_public_acls

    async def request_acl(self, principal: Principal, path: str, is_write: bool = True) -> str | None:
        """
        Return the value of ``:public`` that asks for ``public-read`` in a write, or ``None`` if none is needed.

        The write's command decides. This refuses most requests before their content is sent.

        :param is_write: false if the existing file stays, and with it its ACL.
        """
        context, managers_may_publish = self._context, self._context.users.managers_may_publish
        chain = await context.metadata.get_chain(path)
        publication = publication_of(bucket_of(chain, path))
        refusal = object_acl_refusal(principal, chain, managers_may_publish)
        can_seal = refusal is None and first_private(chain) is None
        result = _with_file(chain, path) if is_write else chain
        if not (can_seal or publication.blocks.block_public_acls) and is_public(result):
            return None
        if refusal is not None:
            raise refusal
        if publication.acl_token is None:
            command = CreateAclToken(
                at=context.now(),
                principal=principal,
                path=path,
                managers_may_publish=managers_may_publish,
                token=context.new_inode_id(),
            )
            await context.metadata.apply(command)
        return acl_request(managers_may_publish)

    async def set_acl(self, principal: Principal, path: str, is_public: bool, version_id: str | None) -> None:
        """Give a live file the ACL ``public-read``, or take it away. Raises the errors of :class:`SetObjectAcl`."""
        context = self._context
        request = await self.request_acl(principal, path, is_write=False) if is_public else None
        if request is not None or not is_public:
            command = SetObjectAcl(
                at=context.now(), principal=principal, path=path, request=request, version_id=version_id
            )
            await context.background.shield(context.metadata.apply(command))


def visitor_of(chain: Sequence[Inode]) -> Principal | None:
    """Return a principal that can list and download the last directory of a chain, if visitors may do both."""
    path = chain[-1].path
    candidates = (replace(LISTER, scope=path), VISITOR) if len(chain) > 1 else (VISITOR,)
    return next((each for each in candidates if Access.along(each, chain).level_at(path)), None)


def public_file(chain: Sequence[Inode], path: str) -> Inode:
    """Return a public file from its chain, or raise :class:`FileNotFound`. Only a grant shows its tags."""
    if chain[-1].path != path or chain[-1].is_directory or not is_public(chain):
        raise FileNotFound(f"{path} does not exist or is not public")
    file = chain[-1]
    if tags_in(file.headers) and not Access.along(VISITOR, chain).level_at(path):
        return replace(file, headers=with_changes(file.headers, {ALL_TAGS: ""}))
    return file


def _with_file(chain: Sequence[Inode], path: str) -> Sequence[Inode]:
    """Return a chain as it will be after a write to a path, apart from new parents."""
    mode = chain[-1].mode if chain[-1].path == path else OTHERS_MAY_READ
    file = replace(ROOT_INODE, path=path, type=InodeType.FILE, mode=mode, headers=None)
    return (*(each for each in chain if each.path != path), file)


def _covers(policy: PublicPolicy, prefix: str) -> bool:
    """Return whether a policy publishes everything that a grant on the directory with a prefix does."""
    return policy.allows_downloads_below(prefix) and prefix.startswith(policy.listings)
