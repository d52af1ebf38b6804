"""The entry point of the file system layer."""

from collections.abc import Callable, Coroutine, Iterable, Sequence
from typing import Any

from twisted.internet.defer import Deferred

from callfs.backends.interfaces import IBlobReader, IPartialUploadStore
from callfs.fs import write_locks
from callfs.fs.accounts.registry import Accounts
from callfs.fs.buckets.service import Buckets
from callfs.fs.changes.feed import ChangeFeed
from callfs.fs.context import FileContext
from callfs.fs.copies.background import BackgroundCopies
from callfs.fs.drive_session import DriveSession
from callfs.fs.failed_replacements import FailedReplacements
from callfs.fs.grants import Grants
from callfs.fs.handles.table import Handles
from callfs.fs.history.service import History
from callfs.fs.history.ways_in import TrashAccess
from callfs.fs.imports.service import Imports
from callfs.fs.leases import Leases
from callfs.fs.links.shared import SharedLinks
from callfs.fs.links.tokens import LinkTokens
from callfs.fs.listing import Listing
from callfs.fs.people import People
from callfs.fs.policies import Policies
from callfs.fs.publishing import Publishing
from callfs.fs.read import download_cost
from callfs.fs.readers.previews import Previews
from callfs.fs.readers.private_files import only_private_files
from callfs.fs.session import Session
from callfs.fs.sync_targets import SyncTargets
from callfs.fs.thumbnails.service import Thumbnails
from callfs.fs.uploads.shared import SharedUploads
from callfs.fs.uploads.unfinished import UnfinishedUploads
from callfs.fs.usage_reports import UsageReports
from callfs.fs.webhooks.registry import Webhooks
from callfs.fs.write.publisher import Recheck
from callfs.metadata.commands import WriteLock
from callfs.model import Inode, Principal, Shard
from callfs.runtime.ipc import Procedure
from callfs.storage.content.shard import open_shard


class Filesystem:
    """
    The entry point of the file system layer. It opens sessions, and holds the services of the other features.

    :param context: the dependencies. The caller closes the metadata store, the backends and the lock service.
    :param link_secrets: the link secrets. The first signs new links, and all are accepted for verification.
    :param upload_store: the storage for resumable uploads on this node's disk.
    :param upload_expiry_seconds: see :class:`callfs.fs.uploads.unfinished.UnfinishedUploads`.
    :param max_keep_seconds: the value of ``limits.max_retention``.
    :param in_main_process: see :meth:`callfs.daemon.process_model.ProcessModel.procedure`.
    :param changes: the change feed.
    :param webhooks: the registry of webhooks.
    :param handles: the sessions that have open files.
    :param thumbnails: the thumbnails of images, or ``None`` if they are disabled.
    :ivar accounts: the management of users, groups and keys.
    :ivar uploads: the resumable uploads on this node's disk.
    :ivar shared_uploads: the resumable uploads that nodes without a disk have created.
    :ivar links: the service that issues, finds, lists and revokes links.
    :ivar buckets: the operations of the S3 API.
    :ivar copies: the copies that run in the background.
    :ivar imports: the operations of ``callfs import``.
    :ivar leases: the locks of the REST API.
    :ivar grants: the access settings of directories.
    :ivar previews: the predictions of who gains and loses access by an operation.
    :ivar publishing: the policies and ACLs that make buckets and objects public.
    :ivar history: the deleted and overwritten content that is retained.
    :ivar cursor_salt: an addition to the link secret, from which the key of the history's cursors is derived.
    :ivar trash_access: the grants and links of deleted entries.
    :ivar usage: the usage of directories and users.
    :ivar policies: the storage policies, history policies and quotas of directories.
    :ivar sync_targets: the progress of the directories that ``callfs sync`` keeps up to date.
    """

    def __init__(
        self,
        context: FileContext,
        *,
        link_secrets: Sequence[bytes],
        upload_store: IPartialUploadStore | None,
        upload_expiry_seconds: float,
        max_keep_seconds: int,
        in_main_process: Callable[[str, Procedure], Procedure],
        changes: ChangeFeed,
        webhooks: Webhooks,
        handles: Handles,
        thumbnails: Thumbnails | None,
    ) -> None:
        tokens = self._tokens = LinkTokens(link_secrets)
        self.context = context
        self.instance_id = context.settings.instance_id
        self.users = context.users
        self.uploads = UnfinishedUploads(context, upload_store, upload_expiry_seconds)
        self.imports = Imports(context, upload_store)
        self.links = SharedLinks(context, tokens, in_main_process)
        self.copies = BackgroundCopies(context)
        self.failed_replacements = FailedReplacements(context)
        self.leases = Leases(context)
        self.grants = Grants(context)
        self.people = People(context)
        self.previews = Previews(context, self.links)
        self.publishing = Publishing(context)
        self.buckets = Buckets(context)
        self.shared_uploads = SharedUploads(context, self.buckets.multipart, upload_expiry_seconds)
        self.cursor_salt = b""
        self.history = History(
            context, self.links, lambda: tokens.derived_key(b"history cursors" + self.cursor_salt)
        )
        self.trash_access = TrashAccess(context, self.links)
        self.usage = UsageReports(context, self.history)
        self.policies = Policies(context, max_keep_seconds)
        self.changes = changes
        self.webhooks = webhooks
        self.handles = handles
        self.thumbnails = thumbnails
        self.sync_targets = SyncTargets(context)
        self.accounts = Accounts(context, self._forget_user, self.uploads.remove_expired_soon)

    async def _forget_user(self, user: str) -> None:
        await self.links.revoke_of(user)
        await self.copies.remove_all(user)

    def session(self, principal: Principal, recheck: Recheck | None = None) -> Session:
        """Return the file operations of a principal. See :class:`callfs.fs.session.Session`."""
        return Session(self.context, principal, recheck)

    async def private_files(self, principal: Principal, path: str) -> Listing:
        """Begin a filtered listing. See :func:`callfs.fs.readers.private_files.only_private_files`."""
        return await only_private_files(self.previews, await self.session(principal).listing(path))

    def drive_session(self, principal: Principal, recheck: Recheck | None = None) -> DriveSession:
        """Like :meth:`session`, but for a WebDAV client, whose upload takes several requests."""
        return DriveSession(self.context, principal, recheck)

    def run_to_end[T](self, change: Coroutine[Any, Any, T]) -> Deferred[T]:
        """Start a change that continues if its client disconnects, and return its result."""
        return self.context.background.run(change)

    async def wait_for_background_tasks(self) -> None:
        """
        Wait for the changes that are still running in the background after their clients disconnected.

        Call this during shutdown, after the last request and before closing the store, backends and lock service.
        """
        await self.context.background.wait_idle()

    def replace_link_secrets(self, link_secrets: Sequence[bytes]) -> None:
        """
        Replace the link secrets.

        :param link_secrets: the new secrets. The first signs new links, and all are accepted for verification.
            Links signed with any other secret become unknown.
        """
        self._tokens.replace_secrets(link_secrets)

    def replace_users(self, users: Iterable[Principal], clean_up: bool) -> None:
        """
        Replace the configured users. The links and stored keys of a removed user stop working immediately.

        :param clean_up: whether to also delete the user's unfinished uploads, so that a new user with the same ID
            does not inherit them. One process per node does this.
        """
        removed = self.users.replace(users)
        if removed and clean_up:
            self.uploads.remove_expired_soon()

    async def api_endpoint(self, instance_id: str) -> str | None:
        """
        Return a node's base URL from the peer list or else its registration, or ``None`` if the node is unknown.
        """
        known = await self.context.peers.known()
        if instance_id in known:
            return known[instance_id] or None
        endpoints = {instance.id: instance.api_endpoint for instance in await self.context.metadata.instances()}
        return endpoints.get(instance_id)

    async def open_shard(self, inode: Inode, shard: Shard) -> IBlobReader:
        """
        Open one shard of a file. The caller must have checked read access to the file.

        :raises callfs.errors.PeerUnavailable: the shard is temporarily unreadable, or is missing and awaits repair.
        """
        return await open_shard(self.context, inode, shard)

    async def locks(self, path: str, below: bool = False) -> Sequence[WriteLock]:
        """
        Return the active locks that cover a path, which need not exist. No permissions are checked.

        :param below: also return the locks on its descendants.
        """
        return await write_locks.locks_at(self.context, path, below)

    def download_cost(self, inode: Inode) -> int:
        """See :func:`callfs.fs.read.download_cost`."""
        return download_cost(self.context, inode)

    @property
    def is_memory_short(self) -> bool:
        """Whether so much memory for transfers is in use that reading ahead should be avoided."""
        return self.context.memory.is_short
