"""The facade of the file system layer, used by the REST API, WebSockets and the CLI."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence

from twisted.internet.defer import Deferred, DeferredSemaphore, fail, succeed
from twisted.internet.interfaces import IReactorTime
from zope.interface import implementer

from callfs.backends.interfaces import IBlobBackend, IBlobReader, IPartialUploadStore, IPeers
from callfs.errors import PeerUnavailable
from callfs.fs import access, namespace, read, write_locks
from callfs.fs.accounts.registry import Accounts
from callfs.fs.actions import actions_in
from callfs.fs.buckets.service import Buckets
from callfs.fs.context import FileContext, always_true
from callfs.fs.copies import copy_file
from callfs.fs.copies.copy_tree import Copy
from callfs.fs.grants import Grants
from callfs.fs.history.service import History
from callfs.fs.history_items import Item
from callfs.fs.imports.service import Imports
from callfs.fs.links import links
from callfs.fs.links.shared import SharedLinks
from callfs.fs.links.tokens import LinkTokens
from callfs.fs.listing import Listing, list_page, open_listing
from callfs.fs.replace import Replacements
from callfs.fs.search import Criteria, search
from callfs.fs.tree_reader import TreeReader
from callfs.fs.types import NOT_CODED, Coding, ExpectedDigest, MoveRequest, OpenFile, Page, Replacement, Upload
from callfs.fs.uploads.unfinished import UnfinishedUploads
from callfs.fs.usage_reports import UsageReports
from callfs.fs.users import Users
from callfs.fs.write import checks as write_checks
from callfs.fs.write import pipeline as write
from callfs.ids import TokenBytes
from callfs.jobs.redundancy import drain, scans
from callfs.jobs.redundancy.drain import DrainProgress
from callfs.jobs.redundancy.scans import ReplicaScan, ShardScan
from callfs.locks.interfaces import ILockService
from callfs.metadata.commands import AttributeChanges, Locked, WriteLock, Written
from callfs.metadata.decisions.instances import draining_in
from callfs.metadata.interfaces import IMetadataStore
from callfs.model import NO_PRECONDITIONS, BlobPlacement, Inode, Level, Preconditions, Principal, Shard
from callfs.permissions import Access
from callfs.runtime.failpoints import Failpoint, no_failpoint
from callfs.runtime.threads import JobRunner, SynchronousRunner
from callfs.storage.cluster_state import read_root
from callfs.storage.content.shard import open_shard
from callfs.storage.context import MAX_S3_CODED_UPLOADS, Semaphore, disk_is_present, do_nothing
from callfs.storage.settings import EngineSettings
from callfs.telemetry.metrics import Metrics


@implementer(IPeers)
class NoPeers:
    """
    The peer set of a standalone node.

    :param instance_id: this node's ID.
    :param api_endpoint: the base URL of this node's REST API.
    """

    def __init__(self, instance_id: str, api_endpoint: str = "") -> None:
        self._known = {instance_id: api_endpoint}

    def blobs(self, instance_id: str) -> Deferred[IBlobBackend]:
        """Fail, because there are no peers. See :meth:`IPeers.blobs`."""
        return fail(PeerUnavailable(f"unknown instance {instance_id}"))

    def inline_content(self, instance_id: str, blob_id: str) -> Deferred[bytes]:
        """Fail, because there are no peers. See :meth:`IPeers.inline_content`."""
        return fail(PeerUnavailable(f"unknown instance {instance_id}"))

    def known(self) -> Deferred[Mapping[str, str]]:
        """Return only this node. See :meth:`IPeers.known`."""
        return succeed(self._known)

    def probe(self, instance_id: str) -> Deferred[bool]:
        """Return false, because there are no peers. See :meth:`IPeers.probe`."""
        return succeed(False)

    def suspect(self, instance_id: str) -> None:
        """Do nothing, because there are no peers. See :meth:`IPeers.suspect`."""

    def is_suspected(self, instance_id: str) -> bool:
        return False

    def close(self) -> Deferred[None]:
        return succeed(None)


__all__ = [
    "NOT_CODED",
    "Coding",
    "DrainProgress",
    "ExpectedDigest",
    "Filesystem",
    "MoveRequest",
    "OpenFile",
    "Page",
    "Replacement",
    "ReplicaScan",
    "Upload",
]


class Filesystem:
    """
    The file system: reads, writes, moves and removes files and directories, and issues download links.

    The methods are coroutines or asynchronous iterators, and raise the errors in ``callfs.errors``. They may be
    cancelled, but a change whose body has been fully received still runs to completion.

    :param metadata: an open metadata store. The caller closes it, as well as the backends and the lock service.
    :param backends: the backends, keyed by the names used in requests.
    :param now: a function that returns the current wall-clock timestamp.
    :param clock: the clock used for timeouts.
    :param token_bytes: the source of randomness for IDs and tokens.
    :param link_secrets: the link secrets. The first signs new links, and all are accepted for verification.
    :param users: the users in the configuration.
    :param monotonic: the clock that limits the age of cached accounts, if not ``clock``.
    :param peers: the other nodes, or ``None`` for a standalone node.
    :param on_garbage_queued: called when a command may have queued garbage. Normally the janitor's ``kick``.
    :param on_replication_queued: called when a command may have given the reconciler work. Normally its ``kick``.
    :param has_disk: see :class:`callfs.storage.context.StorageContext`.
    :param has_inline_space: a function that returns whether the metadata store's disk has space for inline content.
    :param free_inline_space: a function that purges history to make such space, and returns whether it has.
        If it does not, small files are stored as blobs.
    :param failpoint: a hook called at named points of a write, where a test can terminate the process.
    :param jobs: the runner for erasure encoding and decoding, or ``None`` to use the calling thread.
    :param s3_upload_slots: see :class:`callfs.storage.context.StorageContext`. If ``None``, this process has all
        slots.
    :param upload_store: the storage for resumable uploads on this node's disk.
    :param upload_expiry_seconds: see :class:`callfs.fs.uploads.unfinished.UnfinishedUploads`.
    :ivar accounts: the management of users, groups and keys.
    :ivar uploads: the resumable uploads.
    :ivar links: the service that issues, finds, lists and revokes links.
    :ivar buckets: the operations of the S3 API.
    :ivar imports: the operations of ``callfs import``.
    :ivar grants: the access settings of directories.
    :ivar history: the deleted and overwritten content that is retained.
    :ivar replacements: the writes and moves that keep the identity of the file that they replace.
    :ivar usage: the usage of directories and users.
    """

    def __init__(
        self,
        *,
        metadata: IMetadataStore,
        backends: Mapping[str, IBlobBackend],
        locks: ILockService,
        settings: EngineSettings,
        now: Callable[[], int],
        clock: IReactorTime,
        token_bytes: TokenBytes,
        metrics: Metrics,
        link_secrets: Sequence[bytes],
        users: Iterable[Principal] = (),
        monotonic: Callable[[], float] | None = None,
        lower_bound: Callable[[], int] | None = None,
        peers: IPeers | None = None,
        on_garbage_queued: Callable[[], None] = do_nothing,
        on_replication_queued: Callable[[], None] = do_nothing,
        has_disk: Callable[[], Deferred[bool]] = disk_is_present,
        has_inline_space: Callable[[], bool] = always_true,
        free_inline_space: Callable[[], Awaitable[bool]] | None = None,
        failpoint: Failpoint = no_failpoint,
        jobs: JobRunner | None = None,
        s3_upload_slots: Semaphore | None = None,
        upload_store: IPartialUploadStore | None = None,
        upload_expiry_seconds: float = 7 * 24 * 3600.0,
    ) -> None:
        tokens = self._tokens = LinkTokens(link_secrets)
        self._context = FileContext(
            metadata=metadata,
            backends=backends,
            peers=peers or NoPeers(settings.instance_id),
            locks=locks,
            users=Users(users, metadata, now, monotonic or clock.seconds),
            settings=settings,
            now=now,
            lower_bound=lower_bound,
            clock=clock,
            token_bytes=token_bytes,
            metrics=metrics,
            on_garbage_queued=on_garbage_queued,
            on_replication_queued=on_replication_queued,
            has_disk=has_disk,
            has_inline_space=has_inline_space,
            free_inline_space=free_inline_space,
            failpoint=failpoint,
            jobs=jobs or SynchronousRunner(),
            s3_upload_slots=s3_upload_slots or DeferredSemaphore(MAX_S3_CODED_UPLOADS),
        )
        self.users = self._context.users
        self.uploads = UnfinishedUploads(self._context, upload_store, upload_expiry_seconds)
        self.imports = Imports(self._context, upload_store)
        self.links = SharedLinks(self._context, tokens)
        self.replacements = Replacements(self._context)
        self.grants = Grants(self._context)
        self.buckets = Buckets(self._context)
        self.history = History(self._context, lambda: tokens.derived_key(b"history cursors"))
        self.usage = UsageReports(self._context, self.history)
        self.accounts = Accounts(self._context, self.links.revoke_of, self.uploads.remove_expired_soon)

    async def wait_for_background_tasks(self) -> None:
        """
        Wait for the changes that are still running in the background after their clients disconnected.

        Call this during shutdown, after the last request and before closing the store, backends and lock service.
        """
        await self._context.background.wait_idle()

    def replace_link_secrets(self, link_secrets: Sequence[bytes]) -> None:
        """
        Replace the link secrets.

        :param link_secrets: the new secrets. The first signs new links, and all are accepted for verification.
            Links signed with any other secret become unknown.
        """
        self._tokens.replace_secrets(link_secrets)

    def replace_users(self, users: Iterable[Principal], clean_up: bool) -> None:
        """
        Replace the configured users. The links of a removed user stop working immediately.

        :param clean_up: whether to also revoke those links and delete the user's unfinished uploads, so that a new
            user with the same ID does not inherit them. One process per node does this.
        """
        removed = self.users.replace(users)
        if removed and clean_up:
            self.uploads.remove_expired_soon()
            self._context.background.shield(self.links.revoke_all(removed))
            self._context.background.shield(self.accounts.forget_configured(removed))

    async def api_endpoint(self, instance_id: str) -> str | None:
        """
        Return a node's base URL from the peer list or else its registration, or ``None`` if the node is unknown.
        """
        known = await self._context.peers.known()
        if instance_id in known:
            return known[instance_id] or None
        endpoints = {instance.id: instance.api_endpoint for instance in await self._context.metadata.instances()}
        return endpoints.get(instance_id)

    async def stat(self, principal: Principal, path: str, directory_expected: bool = False) -> Inode:
        """
        Return the inode at ``path``, if it is readable or leads to a directory that is.

        :raises callfs.errors.FileNotFound: the path does not exist.
        :raises callfs.errors.NotADirectory: ``directory_expected`` is true and the path is a file.
        """
        return await read.stat(self._context, principal, path, directory_expected)

    async def require_level(self, principal: Principal, path: str, level: Level) -> Inode:
        """See :func:`callfs.fs.access.require_level`."""
        return await access.require_level(self._context, principal, path, level)

    async def access(self, principal: Principal, path: str) -> Access:
        """Return the principal's access to the deepest inode of a path that they can see."""
        return await access.access_to(self._context.metadata, principal, path)

    async def stat_for_change(self, principal: Principal, path: str, directory_expected: bool = False) -> Inode:
        """See :func:`callfs.fs.read.stat_for_change`."""
        return await read.stat_for_change(self._context, principal, path, directory_expected)

    async def stat_for_removal(self, principal: Principal, path: str) -> Inode:
        """Like :meth:`stat`, but also return a closed entry that a grant permits to move or delete."""
        return await access.find_removable(self._context, principal, path)

    async def check_may_change_new(self, principal: Principal, path: str) -> None:
        """See :func:`callfs.fs.access.check_may_change_new`."""
        await access.check_may_change_new(self._context, principal, path)

    async def open(self, principal: Principal, path: str, directory_expected: bool = False) -> OpenFile:
        """
        Open a file for reading. If its blob disappears before the first byte is read, look the inode up again.

        :raises callfs.errors.FileNotFound: the path does not exist.
        :raises callfs.errors.NotAFile: the path is a directory.
        :raises callfs.errors.NotADirectory: ``directory_expected`` is true and the path is a file.
        :raises callfs.errors.PeerUnavailable: the content is temporarily unreadable.
        :raises callfs.errors.ContentLost: the content is permanently lost.
        """
        return await read.open_file(self._context, principal, path, directory_expected)

    async def open_by_id(self, inode_id: str) -> OpenFile:
        """Open the file with an inode ID. The caller must have checked read access to the file."""
        return await read.open_by_id(self._context, inode_id)

    async def open_shard(self, inode: Inode, shard: Shard) -> IBlobReader:
        """
        Open one shard of a file. The caller must have checked read access to the file.

        :raises callfs.errors.PeerUnavailable: the shard is temporarily unreadable, or is missing and awaits repair.
        """
        return await open_shard(self._context, inode, shard)

    async def create_file(self, principal: Principal, path: str, upload: Upload) -> Written:
        """
        Create a file (POST). Raises the errors of :class:`callfs.metadata.commands.CreateFile` and of the body.
        """
        return await write.create_file(self._context, principal, path, upload)

    async def put_file(self, principal: Principal, path: str, upload: Upload) -> Written:
        """
        Create or replace a file (PUT).

        Raises the errors of :class:`callfs.metadata.commands.PutFile` and of the body.
        """
        return await write.put_file(self._context, principal, path, upload)

    async def copy_file(
        self,
        principal: Principal,
        source: str,
        path: str,
        preconditions: Preconditions = NO_PRECONDITIONS,
        backend: str | None = None,
        replace: bool = False,
        coding: Coding | None = None,
    ) -> Written:
        """
        Copy a file's content and content type to a new file, on the server.

        If other users cannot read the source, because of its mode or an ancestor's, they cannot read the copy.

        :param replace: whether to overwrite an existing file, as :meth:`put_file` does. That file keeps its mode.
        :param coding: the erasure coding options for a new file. See :class:`Upload`.
        """
        return await copy_file.copy_file(
            self._context, principal, source, path, preconditions, backend, coding, replace
        )

    async def copy(self, principal: Principal, request: Replacement, shallow: bool = False) -> None:
        """
        Copy a file, or a directory and its contents. The copy is as private as the source and as what it replaces.

        :param shallow: whether to copy a directory without its contents.
        :raises callfs.errors.PermissionDenied: the principal cannot read all of the directory. Nothing was copied.
        """
        await Copy(self._context, principal, request).run(shallow)

    def confine(
        self, principal: Principal, path: str, directory: str | None, preconditions: Preconditions
    ) -> Awaitable[Preconditions]:
        """See :func:`callfs.fs.write.checks.confine`."""
        return write_checks.confine(self._context, principal, path, directory, preconditions)

    async def create_directory(
        self,
        principal: Principal,
        path: str,
        preconditions: Preconditions = NO_PRECONDITIONS,
        mode: int | None = None,
    ) -> Written:
        """Create a directory. Raises the errors of :class:`callfs.metadata.commands.CreateDirectory`."""
        return await namespace.create_directory(self._context, principal, path, preconditions, mode=mode)

    async def move(self, principal: Principal, request: MoveRequest) -> Inode:
        """
        Rename, move or relocate a file or directory, or set its attributes.

        Content is relocated file by file before any path changes. Repeating a failed request resumes the
        relocation. Raises the errors of :class:`callfs.metadata.commands.Move`, and also the following.

        :raises callfs.errors.BadRequest: the backend or instance is unknown, or the content is already there and no
            other change is requested.
        :raises callfs.errors.PermissionDenied: another user's content would have to be relocated.
        :raises callfs.errors.PeerUnavailable: content is unreadable, or the target is unreachable.
        :raises callfs.errors.InsufficientStorage: the target has too little free space.
        """
        return await namespace.move(self._context, principal, request)

    async def set_attributes(
        self,
        principal: Principal,
        path: str,
        changes: AttributeChanges,
        preconditions: Preconditions = NO_PRECONDITIONS,
    ) -> Inode:
        """Set attributes of a file or directory. Raises the errors of :class:`callfs.metadata.commands.Move`."""
        return await namespace.set_attributes(self._context, principal, path, changes, preconditions)

    async def remove(
        self,
        principal: Principal,
        path: str,
        recursive: bool = False,
        directory_expected: bool = False,
        preconditions: Preconditions = NO_PRECONDITIONS,
        *,
        permanent: bool = False,
        is_scratch: bool = False,
    ) -> Item | None:
        """
        Remove a file or directory, and return it if it can be restored.

        See :class:`callfs.metadata.commands.Remove` for the options and the errors.
        """
        return await namespace.remove(
            self._context,
            principal,
            path,
            recursive,
            directory_expected,
            preconditions,
            permanent=permanent,
            is_scratch=is_scratch,
        )

    async def list_page(
        self,
        principal: Principal,
        path: str,
        recursive: bool = False,
        max_depth: int | None = None,
        after: str = "",
        limit: int = 1000,
    ) -> Page:
        """
        Return one page of a directory listing.

        :param after: ``Page.after`` of the previous page, or empty for the first page.
        :raises callfs.errors.FileNotFound: the path does not exist.
        :raises callfs.errors.NotADirectory: the path is a file.
        """
        return await list_page(self._context, principal, path, recursive, max_depth, after, limit)

    async def search(self, principal: Principal, path: str, criteria: Criteria, after: str, limit: int) -> Page:
        """
        Return the next descendants of a directory that match. See :meth:`list_page` for the paging and the errors.

        The work per call is limited, so a page that is not the last can have few entries, or none.
        """
        return await search(self._context, principal, path, criteria, after, limit)

    async def actions(self, principal: Principal, page: Page) -> dict[str, list[str]]:
        """See :func:`callfs.fs.actions.actions_in`."""
        return await actions_in(self._context.metadata, principal, page)

    async def listing(
        self,
        principal: Principal,
        path: str,
        recursive: bool = False,
        max_depth: int | None = None,
        after: str = "",
        limit: int | None = None,
    ) -> Listing:
        """
        Begin a listing that is read page by page. Raises the errors of :meth:`list_page`.

        :param limit: the maximum total number of entries.
        """
        return await open_listing(self._context, principal, path, recursive, max_depth, after, limit)

    def read_tree(self, principal: Principal, path: str) -> TreeReader:
        """Return an iterator over a directory and its descendants. It raises the errors of :meth:`list_page`."""
        return TreeReader(self._context, principal, path)

    async def lock(
        self,
        principal: Principal,
        path: str,
        seconds: float,
        *,
        exclusive: bool = True,
        deep: bool = False,
        owner: str = "",
    ) -> Locked:
        """
        Lock a file or directory against changes by others.

        Raises the errors of :class:`callfs.metadata.commands.LockPath`.

        :param seconds: the time until the lock expires, unless it is refreshed.
        """
        return await write_locks.lock_path(self._context, principal, path, seconds, exclusive, deep, owner)

    async def refresh_lock(
        self, principal: Principal, path: str, tokens: tuple[str, ...], seconds: float
    ) -> Locked:
        """Extend a lock. Raises the errors of :class:`callfs.metadata.commands.RefreshLock`."""
        return await write_locks.refresh_lock(self._context, principal, path, tokens, seconds)

    async def unlock(self, principal: Principal, path: str, token: str) -> None:
        """Release a lock. Raises the errors of :class:`callfs.metadata.commands.UnlockPath`."""
        await write_locks.unlock_path(self._context, principal, path, token)

    async def locks(self, path: str, below: bool = False) -> Sequence[WriteLock]:
        """
        Return the active locks that cover a path, which need not exist. No permissions are checked.

        :param below: also return the locks on its descendants.
        """
        return await write_locks.locks_at(self._context, path, below)

    async def redeem_link(self, token: str) -> OpenFile:
        """
        Open a link's file, then consume the link. Exactly one of any number of concurrent calls succeeds.

        Raises the errors of :meth:`callfs.fs.links.shared.SharedLinks.find`, and
        :class:`callfs.errors.PeerUnavailable`, which leaves the link
        unused.
        """
        return await links.redeem(self._context, self._tokens, token)

    async def drain_batch(
        self, instance_id: str, target: BlobPlacement | None, after: str = "", limit: int = 64, force: bool = False
    ) -> DrainProgress:
        """
        Relocate one batch of the primary copies and replicas on a node's disk. For administrators only.

        To drain a node, call this until ``after`` is ``None``. Then repeat from the start until a pass finds
        nothing, because new files may have arrived in the meantime. The next call redoes any interrupted work.

        :param instance_id: the node to drain. It may be down if its content is readable elsewhere.
        :param target: the destination, or ``None`` to spread the content evenly over all other known nodes.
        :param after: the cursor returned by the previous batch.
        :param force: whether to move a file even if its tolerance falls below its target.
        :raises callfs.errors.BadRequest: the target is neither another known node nor a backend of this node, or
            the node to drain is unknown and holds nothing.
        :raises callfs.errors.MetadataUnavailable: the metadata store is unavailable.
        """
        return await drain.drain_batch(self._context, instance_id, target, after, limit, force)

    async def draining_nodes(self) -> frozenset[str]:
        """Return the nodes that are draining and therefore receive no new content."""
        return draining_in(await read_root(self._context))

    async def undrain(self, instance_id: str) -> bool:
        """Let a node receive new content again, and return whether it was draining."""
        return await drain.mark_draining(self._context, instance_id, False)

    async def forget_instance(self, instance_id: str, force: bool = False) -> int:
        """
        Remove the registration of a decommissioned node.

        :param force: whether to proceed even if a recent heartbeat suggests that the node is running.
        :return: the number of blobs on the node's disk that were still queued for deletion.
        :raises callfs.errors.BadRequest: the node is this node.
        :raises callfs.errors.Conflict: the node still holds copies of files or has queued replicas, or it appears
            to be running and would register again.
        """
        return await drain.forget_instance(self._context, instance_id, force)

    async def scan_replicas(self, after: str = "", limit: int = 1000, queue: bool = False) -> ReplicaScan:
        """
        Scan one page of all files for missing replicas. For administrators only.

        :param after: the cursor returned by the previous page.
        :param queue: whether to add the replica to the goals of the files that lack it.
        :raises callfs.errors.MetadataUnavailable: the metadata store is unavailable.
        """
        return await scans.scan_replicas(self._context, after, limit, queue)

    async def scan_shards(self, after: str = "", limit: int = 200, queue: bool = False) -> ShardScan:
        """
        Scan one page of all files and check their shards on the nodes that hold them. For administrators only.

        :param after: the cursor returned by the previous page.
        :param queue: whether to queue repairs of the missing shards.
        :raises callfs.errors.MetadataUnavailable: the metadata store is unavailable.
        """
        return await scans.scan_shards(self._context, after, limit, queue)
