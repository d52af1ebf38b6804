"""
Metadata commands. Every mutation is one frozen value that is applied atomically.

A command carries its own timestamp and all new IDs, so applying it needs no clock and no randomness. The same
commands in the same order produce the same state on any store. Each command repeats the checks that the file system
layer already made (permissions, existence, the expected generation), because the state may have changed since.
"""

import enum
from typing import ClassVar

import msgspec

from callfs import paths
from callfs.metadata.export_format import MAX_BATCH_RECORDS, Record
from callfs.metadata.history.items import item_path
from callfs.metadata.history.policy import NO_HISTORY, HistoryPolicy
from callfs.metadata.quotas import Usage
from callfs.metadata.records import DropRecords, SetRecord
from callfs.metadata.storage.policy import NO_POLICY, StoragePolicy
from callfs.metadata.storage.stored import Goal
from callfs.metadata.storage.topology import NodeReport
from callfs.model import (
    NO_PRECONDITIONS,
    BlobRef,
    Claim,
    Closed,
    Delivery,
    Inode,
    Link,
    LinkTerms,
    Preconditions,
    Principal,
)
from callfs.sharing import Intent

MAX_PURGE_PATHS = 50


class Command[R](msgspec.Struct, frozen=True, kw_only=True, tag_field="command", forbid_unknown_fields=True):
    """
    The base class of all commands. ``R`` is the type of the command's result.

    :param at: the timestamp of the change, set by the command's creator.
    :param began_at: see :class:`callfs.metadata.feed.Change`.
    :cvar needs_space: whether the command adds data. A Raft cluster accepts all others on a full disk, because they
        free space or help to free it.
    """

    at: int
    began_at: int | None = None

    needs_space: ClassVar[bool] = False

    def locks(self) -> tuple[str, ...]:
        """
        Return the resources that the command locks exclusively. Other commands may run concurrently.

        A resource is a path, whose ancestors get shared locks, or a name without a leading slash. Stores also
        prefetch the paths. By default, commands of one type run one at a time.
        """
        return (f"queue {self.__struct_config__.tag}",)


def _link(token_hash: bytes) -> str:
    return f"link {token_hash.hex()}"


class Written(msgspec.Struct, frozen=True, omit_defaults=True):
    """
    The result of writing to a path.

    :param created: whether the inode is new.
    :param was_closed: whether the write has made an existing file private.
    """

    inode: Inode
    created: bool
    was_closed: bool = False


def _with_predecessor(path: str, succeeds: str | None) -> str:
    """Return the path to lock for a new file. Its predecessor is in the same directory, and changes too."""
    return path if succeeds is None else paths.parent(path)


class CreateFile(Command[Written], omit_defaults=True, frozen=True, kw_only=True, tag="create_file"):
    """
    Create a file. Missing parent directories are created and owned by the principal.

    :param parent_ids: inode IDs for missing parents, at least one per ancestor of the path.
    :param headers: headers stored with the file. A ``:retention`` attribute among them requests an object lock.
    :param content: the file's content if the blob is inline, or the checksums of all chunks if it is erasure-coded.
    :param mode: the mode of a new file, if not the default.
    :param mtime: the modification time, if not ``at``.
    :param goal: the client's pins and the node's settings, from which the policy derives the file's goal. If it is
        set, the blob must have the tolerance that the policy requires.
    :param is_guess: whether the blob was stored without looking at the policy or at an existing file. It must then
        be all that the goal asks for.
    :param usage: the totals of the quotas that apply; see :mod:`callfs.metadata.decisions.tree.quotas`.
    :param readers: who should read the file; see :mod:`callfs.metadata.decisions.namespace.readers`.
    :param save_began: when the upload began, if it can be part of an editor's save. The file then fills the user's
        vacancy at the path.
    :param is_adopted: whether the blobs on disks may be condemned; see :mod:`callfs.offline.salvage.fencing`.
        It is never set with Raft.
    :raises callfs.errors.QuotaExceeded: the file does not fit within a quota.
    :raises callfs.errors.ContentMoved: the blob does not satisfy the policy, or is on a forgotten node.
    :raises callfs.errors.FileAlreadyExists: the path exists. ``details`` describes the existing entry.
    :raises callfs.errors.ParentNotADirectory: an ancestor is a file.
    :raises callfs.errors.Conflict: the blob is condemned.
    """

    principal: Principal
    path: str
    inode_id: str
    content_id: str
    blob: BlobRef
    content_type: str | None
    parent_ids: tuple[str, ...]
    preconditions: Preconditions = NO_PRECONDITIONS
    headers: dict[str, str] | None = None
    content: bytes = b""
    mode: int | None = None
    mtime: int | None = None
    goal: Goal | None = None
    is_guess: bool = False
    usage: Usage | None = None
    readers: Intent | None = None
    save_began: int | None = None
    is_adopted: bool = False

    needs_space = True

    def locks(self) -> tuple[str, ...]:
        return (self.path,)


class PutFile(Command[Written], omit_defaults=True, frozen=True, kw_only=True, tag="put_file"):
    """
    Create a file, or replace the content of an existing file while keeping its ID and owner.

    The replaced content is retained under the ID ``inode_id``, or queued as garbage. A guess, or a command without
    a goal, must keep the placement of content that is not inline. Inline content never replaces a blob.

    :param garbage_not_before_at: the earliest time at which replaced blobs that are not on a local disk may be
        deleted.
    :param content: see :class:`CreateFile`, which also describes the fields that follow it.
    :raises callfs.errors.PermissionDenied: the file belongs to another user.
    :raises callfs.errors.PreconditionFailed: a precondition does not hold.
    :raises callfs.errors.NotAFile: the path is a directory.
    :raises callfs.errors.ParentNotADirectory: an ancestor is a file.
    :raises callfs.errors.Conflict: the blob is condemned.
    :raises callfs.errors.ContentMoved: the new blob is in the wrong locations, so the write must be repeated.
    """

    principal: Principal
    path: str
    inode_id: str
    content_id: str
    blob: BlobRef
    content_type: str | None
    parent_ids: tuple[str, ...]
    garbage_not_before_at: int
    preconditions: Preconditions = NO_PRECONDITIONS
    headers: dict[str, str] | None = None
    content: bytes = b""
    mode: int | None = None
    mtime: int | None = None
    goal: Goal | None = None
    is_guess: bool = False
    usage: Usage | None = None
    readers: Intent | None = None
    save_began: int | None = None

    needs_space = True

    def locks(self) -> tuple[str, ...]:
        return (self.path,)


class CreateDirectory(Command[Written], frozen=True, kw_only=True, tag="create_directory"):
    """
    Create a directory and its missing parents. An existing directory only stops being implicit.

    :param mode: the mode of the new directory, if not the default.
    :param is_implicit: create an implicit directory, and leave an existing one unchanged.
    :param readers: see :class:`CreateFile`.
    :raises callfs.errors.FileAlreadyExists: the path is a file, or a directory that should be private but is not.
    :raises callfs.errors.ParentNotADirectory: an ancestor is a file.
    """

    principal: Principal
    path: str
    inode_id: str
    parent_ids: tuple[str, ...]
    preconditions: Preconditions = NO_PRECONDITIONS
    mode: int | msgspec.UnsetType = msgspec.UNSET
    is_implicit: bool | msgspec.UnsetType = msgspec.UNSET
    readers: Intent | msgspec.UnsetType = msgspec.UNSET

    needs_space = True

    def locks(self) -> tuple[str, ...]:
        return (self.path,)


class Removed(msgspec.Struct, frozen=True, omit_defaults=True):
    """
    The result of a removal.

    :param count: the number of inodes, including the target. A tree that is purged later always counts as 2.
    :param item: the target in its hidden directory, if it was retained.
    :param marker_id: the version ID of the delete marker, in a versioned bucket.
    """

    count: int
    item: Inode | None = None
    marker_id: str | None = None


class Remove(Command[Removed], frozen=True, kw_only=True, tag="remove"):
    """
    Remove a file, an empty directory, or a whole tree (with ``recursive``).

    The entry is retained if the history policy asks for it. Otherwise its blobs are queued as garbage. A file in a
    versioned bucket becomes a noncurrent version behind a delete marker.

    :param directory_expected: whether the client's path had a trailing slash.
    :param permanent: retain nothing. The principal must manage the entry.
    :param is_scratch: do not retain an empty file or directory.
    :param is_save: whether the removal can be part of an editor's save, which it completes or leaves a vacancy for.
    :raises callfs.errors.Conflict: firm retention or S3 versioning forbids the removal.
    :raises callfs.errors.FileNotFound: the path does not exist.
    :raises callfs.errors.NotADirectory: ``directory_expected`` is set and the path is a file.
    :raises callfs.errors.BadRequest: the path is the root.
    :raises callfs.errors.PermissionDenied: the target or a descendant belongs to another user. Nothing was removed.
    :raises callfs.errors.DirectoryNotEmpty: the directory has children and ``recursive`` is false.
    :raises callfs.errors.PreconditionFailed: a precondition does not hold.
    """

    principal: Principal
    path: str
    garbage_not_before_at: int
    recursive: bool = False
    directory_expected: bool = False
    preconditions: Preconditions = NO_PRECONDITIONS
    permanent: bool | msgspec.UnsetType = msgspec.UNSET
    is_scratch: bool | msgspec.UnsetType = msgspec.UNSET
    is_save: bool | msgspec.UnsetType = msgspec.UNSET

    def locks(self) -> tuple[str, ...]:
        # The permanent removals in a directory all change one trace.
        return (self.path, f"traces in {self.path.rpartition('/')[0]}") if self.permanent is True else (self.path,)


class Purged(msgspec.Struct, frozen=True):
    """The number of rows changed or removed."""

    count: int


class TakeApart(Command[Purged], frozen=True, kw_only=True, tag="take_apart"):
    """
    Purge a batch of inodes from removed trees, leaves first. Blobs are queued as garbage.

    :param limit: the maximum number of files and directories, which keeps the transaction short.
    :return: the number purged if nothing is left, and otherwise ``limit``.
    """

    garbage_not_before_at: int
    limit: int = 50


class AttributeChanges(msgspec.Struct, frozen=True, omit_defaults=True):
    """
    The attributes that a PATCH request sets besides the path. ``None`` leaves an attribute unchanged.

    :param owner: the new owner. Only administrators may set it.
    :param headers: stored headers to set. An empty value deletes a header, and unlisted headers are unchanged.
    """

    mode: int | None = None
    mtime: int | None = None
    content_type: str | None = None
    owner: str | None = None
    headers: dict[str, str] | None = None

    def any(self) -> bool:
        """Return whether any attribute is set."""
        return self != AttributeChanges()


class Moved(msgspec.Struct, frozen=True, omit_defaults=True):
    """
    The inode after the move. The other fields are set only for a move with an intent or ``replace_directory``.

    :param links_ended: the number of working links that the replaced entry had, and that have not passed on.
        With ``replace_directory``, they are those of the source.
    :param was_closed: whether a private entry has replaced one that was not.
    """

    inode: Inode
    links_ended: int = 0
    was_closed: bool = False


class Move(Command[Moved], omit_defaults=True, frozen=True, kw_only=True, tag="move"):
    """
    Atomically rename or move a file or a whole tree, and set its attributes.

    If ``destination`` equals ``source``, only the attributes are set. A replaced entry is removed as by
    :class:`Remove`.

    :param overwrite_tree: replace the destination regardless of its type, including all of its descendants.
    :param replace_directory: let the source, a directory, take the place and the settings of a directory at the
        destination; see :mod:`callfs.metadata.decisions.namespace.directory_succession`.
    :param directory_expected: whether the client's source path had a trailing slash.
    :param succeeds: the ID of a renamed file whose earlier links pass to this one, if it still exists. The
        principal must be allowed to write it. If the move may overwrite, the links and locks of the file
        that it actually overwrites pass instead.
    :param destination_if_match: entity tags, one of which the overwritten file must have.
    :param destination_inside: the ID of a directory that must be an ancestor of the destination.
    :param min_keep: the shortest time in seconds for which a replaced entry is retained, whatever the policy.
    :param usage: see :class:`CreateFile`.
    :param readers: see :class:`CreateFile`. Without it, the entry inherits nothing, as when a move is undone. If
        only attributes are set, or in a save, ``LOCAL`` says that the mode may be a copied one.
    :param save_began: see :class:`CreateFile`. It refers to the source, and requires ``readers``.
    :param records_arrival: false only in an old log, whose entries must have the effects that they had before.
    :raises callfs.errors.Conflict: the source would leave a protected directory or replace one, either path
        is in a versioned bucket, or ``destination_inside`` does not hold.
    :raises callfs.errors.QuotaExceeded: the source does not fit within a quota of the destination.
    :raises callfs.errors.FileNotFound: the source does not exist.
    :raises callfs.errors.NotADirectory: ``directory_expected`` is set and the source is a file.
    :raises callfs.errors.BadRequest: either path is the root, a directory would move into itself, nothing would
        change, a parent is missing without ``create_parents``, or a content type is set on a directory.
    :raises callfs.errors.InvalidPath: a path in the tree would become too long.
    :raises callfs.errors.PermissionDenied: the principal does not own the source, cannot write to the destination's
        parent, cannot delete the overwritten entry, or sets ``owner`` without being an administrator.
    :raises callfs.errors.FileAlreadyExists: the destination exists, and ``overwrite`` is false or the types differ.
    :raises callfs.errors.DirectoryNotEmpty: the destination is a non-empty directory and ``overwrite_tree`` is
        false.
    :raises callfs.errors.ParentNotADirectory: an ancestor of the destination is a file.
    :raises callfs.errors.PreconditionFailed: a precondition on the source or destination does not hold.
    """

    principal: Principal
    source: str
    destination: str
    parent_ids: tuple[str, ...]
    garbage_not_before_at: int
    overwrite: bool = False
    overwrite_tree: bool = False
    create_parents: bool = False
    directory_expected: bool = False
    attributes: AttributeChanges = AttributeChanges()
    preconditions: Preconditions = NO_PRECONDITIONS
    succeeds: str | None = None
    destination_if_match: tuple[str, ...] | None = None
    usage: Usage | None = None
    destination_inside: str | None = None
    min_keep: int = 0
    readers: Intent | None = None
    save_began: int | None = None
    records_arrival: bool = True
    replace_directory: bool = False

    def locks(self) -> tuple[str, ...]:
        return (self.source, _with_predecessor(self.destination, None if self.overwrite_tree else self.succeeds))


class WriteLock(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """
    A write lock, which prevents changes by other clients until it expires.

    :param path: the path of the file or directory. The lock ends when the inode there is moved or removed.
    :param exclusive: whether the lock excludes all other locks on the resource.
    :param deep: whether the lock also covers all descendants.
    :param owner: the client's description of itself, as XML.
    :param delivered_by: the ID of the key that took the lock with only ``append``, for a file that it is uploading.
        It is empty for a key in the configuration.
    :param key_id: the stored key or session that took or last refreshed the lock, which ends with it.
    :param is_lease: whether changes can depend on the lock; see :mod:`callfs.metadata.decisions.tree.leases`.
    """

    token: str
    path: str
    inode_id: str
    user: str
    ends_at: int
    exclusive: bool = True
    deep: bool = False
    owner: str = ""
    delivered_by: str | None = None
    key_id: str | None = None
    is_lease: bool = False


class Locked(msgspec.Struct, frozen=True):
    """The current state of a lock, and the inode that the command addressed."""

    lock: WriteLock
    inode: Inode


class LockPath(Command[Locked], frozen=True, kw_only=True, tag="lock_path"):
    """
    Lock a file or directory for writing. See :class:`WriteLock` for the fields.

    :param delivery: as in :class:`callfs.model.Preconditions`.
    :param within: set to take a lease. It has the tokens of the principal's leases that must still be held, and
        that do not conflict with the new one.
    :raises callfs.errors.LockLost: one of those has ended.
    :raises callfs.errors.Conflict: the token of a new lease is in use.
    :raises callfs.errors.FileNotFound: the path does not exist.
    :raises callfs.errors.PermissionDenied: the inode belongs to another user.
    :raises callfs.errors.ResourceLocked: a conflicting lock exists.
    :raises callfs.errors.InsufficientStorage: there are too many locks.
    """

    principal: Principal
    path: str
    token: str
    ends_at: int
    exclusive: bool
    deep: bool
    owner: str
    delivery: str | msgspec.UnsetType = msgspec.UNSET
    within: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET

    def locks(self) -> tuple[str, ...]:
        return (self.path, f"locks of {self.principal.user}")


class RefreshLock(Command[Locked], frozen=True, kw_only=True, tag="refresh_lock"):
    """
    Extend one of the principal's locks.

    :param tokens: candidate lock tokens, one of which identifies the lock.
    :raises callfs.errors.PreconditionFailed: none of the tokens belongs to a lock that covers the path.
    """

    principal: Principal
    path: str
    tokens: tuple[str, ...]
    ends_at: int

    def locks(self) -> tuple[str, ...]:
        return (self.path,)


class Unlocked(msgspec.Struct, frozen=True):
    """The result of releasing a lock."""


class UnlockPath(Command[Unlocked], frozen=True, kw_only=True, tag="unlock_path"):
    """
    Release a lock.

    :raises callfs.errors.Conflict: no lock with this token covers the path.
    :raises callfs.errors.PermissionDenied: the lock belongs to another user.
    """

    principal: Principal
    path: str
    token: str

    def locks(self) -> tuple[str, ...]:
        return (self.path,)


class RenewLease(Command[WriteLock], frozen=True, kw_only=True, tag="renew_lease"):
    """
    Extend one of the principal's leases. Its path need not exist any longer.

    :raises callfs.errors.LockLost: the principal has no such lease on the path.
    :raises callfs.errors.PermissionDenied: the principal may no longer write the entry or, if it has left the path,
        a new one there.
    """

    principal: Principal
    path: str
    token: str
    ends_at: int

    def locks(self) -> tuple[str, ...]:
        return (self.path,)


class ReleaseLease(Command[Unlocked], frozen=True, kw_only=True, tag="release_lease"):
    """
    End one of the principal's leases. Its path need not exist any longer.

    :raises callfs.errors.LockLost: the principal has no such lease on the path.
    """

    principal: Principal
    path: str
    token: str

    def locks(self) -> tuple[str, ...]:
        return (self.path,)


class NoteCopy(Command[None], frozen=True, kw_only=True, tag="note_copy"):
    """
    Record that a directory is an in-progress copy, extend the record, or delete it.

    :param inode_id: the ID of the directory, which may not exist yet.
    :param ends_at: the time after which the copy counts as abandoned, or 0 to delete the record.
    """

    inode_id: str
    ends_at: int

    def locks(self) -> tuple[str, ...]:
        return (f"copy {self.inode_id}",)


class Relocated(msgspec.Struct, frozen=True):
    """The inode with its updated copies."""

    inode: Inode


class Relocate(Command[Relocated], omit_defaults=True, frozen=True, kw_only=True, tag="relocate"):
    """
    Point a file at different copies or shards of the same content, which must already be written.

    This is a compare-and-set: it succeeds only if the file still has the blobs that it had when the relocation
    began, whatever its path is now. Blobs that are no longer referenced are queued as garbage. The content ID,
    mtime and ctime are unchanged, and the generation is incremented.

    :param expected_blob_ids: the expected value of :meth:`callfs.model.BlobRef.ids` for the file's current blob.
    :param blob: the file's new set of copies or shards, both retained and new. Shards under the same blob ID use
        the same coding, so old and new shards are compatible.
    :param content: the checksums of all chunks, if the content is newly erasure-coded.
    :param goal: new pins for the file.
    :param gone_nodes: nodes that are lost or given up, whose pieces do not count toward the previous tolerance.
    :raises callfs.errors.FileNotFound: no file has this ID.
    :raises callfs.errors.PermissionDenied: the file belongs to another user.
    :raises callfs.errors.Conflict: the file's copies or shards have changed, a new blob is condemned, the new blobs
        do not match the content, a retained blob differs from its stored record, or the tolerance would fall below
        both the target and its previous value.
    """

    principal: Principal
    inode_id: str
    expected_blob_ids: tuple[str, ...]
    blob: BlobRef
    garbage_not_before_at: int
    content: bytes = b""
    goal: Goal | None = None
    gone_nodes: tuple[str, ...] = ()

    def locks(self) -> tuple[str, ...]:
        return (f"inode {self.inode_id}",)


class IssueLink(Command[Link], frozen=True, kw_only=True, tag="issue_link"):
    """
    Store a link to the file that is currently at ``path``.

    :param more: the link's terms (see :class:`callfs.model.Link`), which also allow links to directories.
    :raises callfs.errors.FileNotFound: the path does not exist, or its inode is not ``inode_id``.
    """

    principal: Principal
    path: str
    inode_id: str
    token_hash: bytes
    expires_at: int
    more: LinkTerms | msgspec.UnsetType = msgspec.UNSET

    needs_space = True

    def locks(self) -> tuple[str, ...]:
        return (self.path, _link(self.token_hash))


class ClaimLink(Command[Link], frozen=True, kw_only=True, tag="claim_link"):
    """
    Claim one of a link's uses for a transfer, or renew the claim.

    :raises callfs.errors.LinkNotFound: the link or its target does not exist.
    :raises callfs.errors.LinkExpired: the link had expired at ``at``. A transfer in progress can still renew its
        claim.
    :raises callfs.errors.LinkUsed: all uses are consumed or claimed.
    :raises callfs.errors.ResourceLocked: there are too many concurrent transfers.
    """

    token_hash: bytes
    claim: Claim

    def locks(self) -> tuple[str, ...]:
        return (_link(self.token_hash),)


class SettleClaim(Command[Link], omit_defaults=True, frozen=True, kw_only=True, tag="settle_claim"):
    """
    End a claim. Settling a claim that no longer exists changes nothing, so this command is idempotent.

    :param used: whether the transfer completed. Without ``delivery``, it then counts as a use.
    :param delivery: the bytes to count; see :mod:`callfs.metadata.decisions.link_uses`.
    :raises callfs.errors.LinkNotFound: the link does not exist.
    """

    token_hash: bytes
    claim_id: str
    used: bool
    delivery: Delivery | None = None

    def locks(self) -> tuple[str, ...]:
        return (_link(self.token_hash),)


class RevokeLink(Command[None], frozen=True, kw_only=True, tag="revoke_link"):
    """
    Revoke a link.

    :raises callfs.errors.LinkNotFound: the link does not exist, or belongs to another user and the principal
        manages neither its target nor an ancestor.
    """

    principal: Principal
    token_hash: bytes

    def locks(self) -> tuple[str, ...]:
        return (_link(self.token_hash),)


class RecordLinkPrivacy(Command[None], frozen=True, kw_only=True, tag="record_link_privacy"):
    """Set ``closed`` in the terms of a link that lacks it. A missing or recorded link is left unchanged."""

    token_hash: bytes
    closed: Closed

    def locks(self) -> tuple[str, ...]:
        return (_link(self.token_hash),)


class PurgeLinks(Command[Purged], frozen=True, kw_only=True, tag="purge_links"):
    """
    Delete links that expired before ``expired_before_at`` or were used before ``used_before_at``.

    :param limit: the maximum number of links, which keeps the transaction short.
    """

    expired_before_at: int
    used_before_at: int
    limit: int = 1000


class DropGarbage(Command[Purged], frozen=True, kw_only=True, tag="drop_garbage"):
    """Remove garbage queue entries whose blobs have been deleted. Unknown IDs are ignored."""

    ids: tuple[int, ...]


class Condemned(msgspec.Struct, frozen=True):
    """The subset of the requested blobs that is now condemned."""

    ids: tuple[str, ...]


class Condemn(Command[Condemned], frozen=True, kw_only=True, tag="condemn"):
    """
    Quarantine blobs, the second step of the orphan sweep. Later commands that reference them are rejected.

    Blobs that an inode references or that are in the garbage queue are skipped.
    """

    blob_ids: tuple[str, ...]


class ForgetCondemned(Command[Purged], frozen=True, kw_only=True, tag="forget_condemned"):
    """Delete condemned-blob records older than ``before_at``. Their data is deleted and IDs are never reused."""

    before_at: int


class RegisterInstance(Command[None], frozen=True, kw_only=True, tag="register_instance"):
    """
    Register this node with its data directory and peer address. Repeated as the node's heartbeat.

    :param zone: the node's zone. It adds a node with a disk to the topology.
    :param report: the state of the node's disk and repairs.
    :param history: the root's history policy, if the store is new. It applies only with ``zone``.
    :raises callfs.errors.Conflict: the ID is registered with a different data directory and ``replace_root`` is
        false, or the store has an unfinished import.
    """

    instance_id: str
    root_id: str | None
    api_endpoint: str
    replace_root: bool = False
    zone: str | msgspec.UnsetType = msgspec.UNSET
    report: NodeReport | msgspec.UnsetType = msgspec.UNSET
    history: HistoryPolicy = NO_HISTORY

    def locks(self) -> tuple[str, ...]:
        # A node that is starting may change the topology, which must not overlap the writes that have read it.
        is_starting = isinstance(self.zone, str) and not (
            isinstance(self.report, NodeReport) and self.report.is_checked
        )
        return (f"instance {self.instance_id}", *([paths.ROOT] if is_starting else []))


class MarkDraining(Command[Purged], frozen=True, kw_only=True, tag="mark_draining"):
    """
    Close a node to new content, or reopen it.

    :return: 1 if the flag changed, otherwise 0.
    """

    instance_id: str
    draining: bool

    def locks(self) -> tuple[str, ...]:
        return (paths.ROOT,)


class ForgetInstance(Command[Purged], frozen=True, kw_only=True, tag="forget_instance"):
    """
    Unregister a permanently removed node and drop the garbage queued for its disk.

    An unknown ID is not an error. The command runs in one transaction, so a large garbage backlog is first removed
    in batches with :class:`DropGarbage`.

    :param silent_since: the last heartbeat of a diskless node. A node with another heartbeat, or with a data
        directory, is then refused. It is never set in a Raft cluster.
    :return: the number of garbage queue entries removed.
    :raises callfs.errors.Conflict: a file still has a copy on the node. Drain it first.
    """

    instance_id: str
    silent_since: int | msgspec.UnsetType = msgspec.UNSET

    def locks(self) -> tuple[str, ...]:
        return (f"instance {self.instance_id}", paths.ROOT)


class BeginImport(Command[None], frozen=True, kw_only=True, tag="begin_import"):
    """
    Mark the store as having an import in progress.

    :param import_id: a random ID that every step of this import carries.
    :param again: take over from an unfinished import. The caller must clear that import's data next.
    :raises callfs.errors.Conflict: the store is not empty, or it has an unfinished import and ``again`` is false.
    """

    import_id: str
    again: bool = False

    needs_space = True


class ImportRecords(Command[None], frozen=True, kw_only=True, tag="import_records"):
    """
    Add records. Inodes must follow their parent directories, and links their files.

    :param records: at most :data:`callfs.metadata.export_format.MAX_BATCH_RECORDS` records.
    :raises callfs.errors.Conflict: this import is not the active one.
    :raises callfs.errors.BadRequest: there are too many records.
    """

    import_id: str
    records: tuple[Record, ...]

    needs_space = True


class ClearImport(Command[Purged], frozen=True, kw_only=True, tag="clear_import"):
    """
    Remove a batch of the data left by an unfinished import.

    Nothing is removed unless ``import_id`` is the active import.

    :param limit: the approximate maximum number of entries, which keeps the transaction short.
    :return: the number of entries removed, or 0 if only the root is left.
    """

    import_id: str
    limit: int = MAX_BATCH_RECORDS


class FinishImport(Command[None], frozen=True, kw_only=True, tag="finish_import"):
    """
    Finish the import. The store adopts the ID of the source store and becomes usable.

    :raises callfs.errors.Conflict: this import is not the active one.
    """

    import_id: str
    store_id: str


MAX_RECORD_WRITES = 1000


class WriteRecords(Command[None], frozen=True, kw_only=True, tag="write_records"):
    """
    Change records atomically. This serves record kinds whose rules need no decision of their own.

    :param lock: a name without a leading slash. Commands with the same name run one at a time.
    :param writes: at most :data:`MAX_RECORD_WRITES` changes, to different keys. A :class:`SetRecord` whose ``new``
        equals its ``old`` only asserts the value.
    :raises callfs.errors.Conflict: a record does not have the expected value. Nothing was changed.
    :raises callfs.errors.BadRequest: there are too many changes, or a key or value is invalid.
    """

    lock: str
    writes: tuple[SetRecord | DropRecords, ...]

    def locks(self) -> tuple[str, ...]:
        return (f"records {self.lock}",)


class AddRecords(WriteRecords, frozen=True, kw_only=True, tag="add_records"):
    """Like :class:`WriteRecords`, but refused on a full disk. It serves jobs that add records in bulk."""

    needs_space = True


class Restored(msgspec.Struct, frozen=True):
    """
    The inode after a restore.

    :param is_partial: whether it is a directory from a tree of which some entries have been purged.
    """

    inode: Inode
    is_partial: bool = False


class Restore(Command[Restored], omit_defaults=True, frozen=True, kw_only=True, tag="restore"):
    """
    Move an item, or an entry inside a retained tree, back into the tree. Missing parents are created.

    Raises the errors of :class:`callfs.metadata.commands.Move`, and also the following.

    :param item: the hidden path of the item.
    :param path: the former or current path of the item or entry.
    :param destination: where to put it, if not at ``path``.
    :param overwrite: whether to replace an existing file or empty directory, which is then always retained. A
        file that gets one of its own versions keeps its ID, links and locks.
    :param inode_id: a new ID for the replaced content.
    :param if_match: the entity tags, one of which the replaced file must have.
    :param records_arrival: false only in an old log, whose entries must have the effects that they had before.
    :raises callfs.errors.FileNotFound: there is no such entry, it has expired, or the principal may not see it.
    :raises callfs.errors.Conflict: firm content would leave its directory, or a private ancestor is missing and
        ``destination`` is not set.
    """

    principal: Principal
    item: str
    path: str
    inode_id: str
    parent_ids: tuple[str, ...]
    destination: str | None = None
    overwrite: bool = False
    usage: Usage | None = None
    if_match: tuple[str, ...] | None = None
    records_arrival: bool = True

    def locks(self) -> tuple[str, ...]:
        return (self.item, self.path, self.destination or self.path)


class PurgeReason(enum.Enum):
    """Why retained content is destroyed. The values are stored."""

    EXPIRED = "expired"
    """It applies only to items that have expired."""
    EARLY = "early"
    """Space or quota is short."""
    REQUESTED = "requested"
    """A principal who manages it asked for it."""
    LOST = "lost"
    """An operator on the host removes a file whose content is lost. Only this applies to firm items."""


class Destroyed(msgspec.Struct, frozen=True):
    """The hidden paths that a purge removed, and the total size of the files among them."""

    paths: tuple[str, ...]
    bytes: int


class Purge(Command[Destroyed], omit_defaults=True, frozen=True, kw_only=True, tag="purge"):
    """
    Destroy retained content. Paths that are missing, or that ``reason`` does not permit, are skipped.

    A restored entry is no longer at its hidden path, so a purge that races a restore cannot delete it.

    :param paths: at most :data:`MAX_PURGE_PATHS` hidden paths of items or of entries in them. A directory becomes a
        removed tree; see :class:`callfs.metadata.commands.TakeApart`.
    :param principal: who requests the purge, for :attr:`PurgeReason.REQUESTED`.
    :param shortage: ``disk``, ``metadata``, ``quota`` or ``burst``, for :attr:`PurgeReason.EARLY`.
    :raises callfs.errors.BadRequest: there are too many paths, or one is not in an item.
    """

    paths: tuple[str, ...]
    garbage_not_before_at: int
    reason: PurgeReason
    principal: Principal | None = None
    shortage: str | None = None

    def locks(self) -> tuple[str, ...]:
        items = tuple(dict.fromkeys(map(item_path, self.paths)))
        return items if self.reason is PurgeReason.EXPIRED else (*items, "traces of purges")


class PostponeExpiry(Command[None], frozen=True, kw_only=True, tag="postpone_expiry"):
    """Make an item expire no earlier than ``expires_at``. It is not an error if the item no longer exists."""

    item: str
    expires_at: int

    def locks(self) -> tuple[str, ...]:
        return (self.item,)


class SetDirectory(Command[Inode], omit_defaults=True, frozen=True, kw_only=True, tag="set_directory"):
    """
    Change the policy of a directory, which may be the root.

    A new storage policy also requests a walk that updates the goals of the directory's files. A directory in the
    trash needs a principal whose scope is its hidden path.

    :param storage: the fields of the storage policy to set.
    :param unset: the names of the fields to inherit again.
    :param quota: the limits of the quota to set, by name. ``None`` removes a limit.
    :param child_quota: the same for the quota of each subdirectory.
    :param history: the fields of the history policy to set. ``unset_history`` names those to inherit again.
    :param expire_after: the period of an expiry policy to set. ``unset_expiry`` removes the policy.
    :param account_id: see :class:`callfs.metadata.history.expiry.ExpiryPolicy`.
    :raises callfs.errors.PermissionDenied: the principal does not manage the directory, or changes anything but
        ordinary history and expiry without being an administrator. A manager of the parent may change the quota if
        the parent has a child quota.
    :raises callfs.errors.FileNotFound: the path does not exist.
    :raises callfs.errors.NotADirectory: the path is a file.
    :raises callfs.errors.BadRequest: a field is unknown or invalid.
    """

    principal: Principal
    path: str
    storage: StoragePolicy = NO_POLICY
    unset: tuple[str, ...] = ()
    quota: dict[str, int | None] = {}
    history: HistoryPolicy = NO_HISTORY
    unset_history: tuple[str, ...] = ()
    child_quota: dict[str, int | None] = {}
    expire_after: int | None = None
    unset_expiry: bool = False
    account_id: str | None = None

    @property
    def changes_expiry(self) -> bool:
        """Whether it sets or removes an expiry policy."""
        return self.expire_after is not None or self.unset_expiry

    @property
    def changes_purges(self) -> bool:
        """Whether it can change which history gives way."""
        changes_purgeable = self.history.purgeable is not None or "purgeable" in self.unset_history
        return changes_purgeable or bool(self.child_quota) or self.changes_expiry

    def locks(self) -> tuple[str, ...]:
        return (self.path, "hidden directories") if self.history.keep or self.changes_purges else (self.path,)


class UpdateGoal(Command[Purged], omit_defaults=True, frozen=True, kw_only=True, tag="update_goal"):
    """
    Resolve a file's goal again from its policy.

    :param path: where the file was found, possibly truncated.
    :param replica: a backend that should hold an additional copy.
    :return: 1 if anything changed, otherwise 0. It is not an error if the file no longer exists.
    :raises callfs.errors.Conflict: the file is no longer at ``path``.
    """

    inode_id: str
    path: str
    replica: str | None = None

    def locks(self) -> tuple[str, ...]:
        return (self.path if self.path.startswith(paths.ROOT) else paths.ROOT,)


class MarkDamaged(Command[Purged], omit_defaults=True, frozen=True, kw_only=True, tag="mark_damaged"):
    """
    Set or clear damage marks. IDs that the file no longer references are ignored.

    :param damaged: the IDs of copies or shards that are missing or corrupt.
    :param intact: the IDs of those that have been read in full and match their digest.
    :return: the number of marks that changed.
    """

    inode_id: str
    damaged: tuple[str, ...] = ()
    intact: tuple[str, ...] = ()

    def locks(self) -> tuple[str, ...]:
        return (f"inode {self.inode_id}",)


class StoreSha256(Command[None], frozen=True, kw_only=True, tag="store_sha256"):
    """
    Store the SHA-256 of a file, if it still has this CRC digest.

    Its times and its ETag stay, and the feed gets no entry. See :mod:`callfs.metadata.file_digests`.
    """

    inode_id: str
    crc_digest: bytes
    sha256: bytes

    def locks(self) -> tuple[str, ...]:
        return (f"inode {self.inode_id}",)


class RepairInline(Command[Purged], frozen=True, kw_only=True, tag="repair_inline"):
    """
    Rewrite a file's inline content and clear its damage mark, or set the mark if ``content`` is ``None``.

    The decision does not read the stored content, which differs between Raft nodes if it is damaged.

    :param content: the stored form of the content.
    :param new_blob_id: the ID to store the content under, to change its encryption key.
    :return: 0 if the file no longer has this inline content, and otherwise 1.
    :raises callfs.errors.Conflict: ``content`` does not match the file's digest or, if it is encrypted, its size.
    """

    inode_id: str
    blob_id: str
    content: bytes | None
    new_blob_id: str | None = None

    def locks(self) -> tuple[str, ...]:
        return (f"inode {self.inode_id}",)


class SetEncryption(Command[None], frozen=True, kw_only=True, tag="set_encryption"):
    """
    Choose the key for new content, and record its fingerprint.

    :param key_number: the key's number, or 0 to store new content as plaintext.
    :param except_disks: whether to encrypt only the bucket and backups.
    :raises callfs.errors.Conflict: another fingerprint is recorded for this number.
    """

    key_number: int
    fingerprint: str = ""
    except_disks: bool = False

    def locks(self) -> tuple[str, ...]:
        return (paths.ROOT,)


class ChargeFiles(Command[Purged], frozen=True, kw_only=True, tag="charge_files"):
    """
    Charge files to the user who moved their tree; see :mod:`callfs.metadata.decisions.tree.charges`.

    :param directory_id: the top of the tree. Paths that are not below it are skipped.
    :param moved_at: the time of the move. Files that have changed since are skipped.
    :return: the number of files that were not skipped.
    """

    paths: tuple[str, ...]
    directory_id: str
    user: str
    moved_at: int

    def locks(self) -> tuple[str, ...]:
        return self.paths


class AbandonBlobs(Command[None], frozen=True, kw_only=True, tag="abandon_blobs"):
    """Queue as garbage the blobs of a write that were never published and could not be deleted."""

    blobs: tuple[BlobRef, ...]
    not_before_at: int
