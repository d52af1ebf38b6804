"""
Multipart uploads: their stored form, the permissions on them, and their commands.

An upload is a directory in the firm history, and its name is the upload's ID. Each part is a file in it. Parts are
therefore charged to their user, and are covered by every job that maintains files. An idle upload expires like any
other item. An upload refers to its bucket by ID, so it does not reappear in a later bucket with the same name.

A *resumable* upload belongs to a tus client, and is invisible to the S3 API. It refers to the root instead of a
bucket, and its parts can only be appended. If it is only for concatenation, its path is that of the root.
"""

from collections.abc import Sequence

import msgspec

from callfs import paths
from callfs.errors import Conflict, NotFound, PermissionDenied
from callfs.metadata.buckets.objects import bucket_of
from callfs.metadata.commands import Command, PutFile
from callfs.metadata.history.items import FIRM_PATH, Kind, is_version, retained_of
from callfs.metadata.quotas import NOTHING, Totals
from callfs.metadata.records import RecordKind
from callfs.metadata.system_attributes import RESUMABLE, UPLOAD
from callfs.model import Inode, Level, Principal
from callfs.permissions import Access, is_in_scope

MAX_PARTS = 10_000
RESULT_RETENTION_SECONDS = 24 * 3600.0
"""How long the result of a finished upload is kept, for clients that missed the final response."""


class UploadState(msgspec.Struct, frozen=True, omit_defaults=True):
    """
    The options and progress of an upload.

    :param content_type: the object's content type.
    :param headers: the object's stored headers.
    :param checksum_algorithm: the algorithm that every part has a checksum of.
    :param checksum_type: how the object's checksum follows from those of the parts.
    :param key_id: the stored key that began the upload.
    :param inside: the ID of the object's nearest closed ancestor, which the completion must not recreate as open.
    :param parts: the number and total size of the parts.
    :param must_encrypt: whether the client demanded encryption.
    :param plan: for a resumable upload, its :class:`callfs.fs.uploads.plan.UploadPlan` as JSON.
    :param length: the total size of a resumable upload, once it is declared.
    :param continued_by: the key that last took the upload over, or an empty string for one in the configuration.
    :param node: the node that began the upload, which its parts prefer.
    """

    content_type: str | None = None
    headers: dict[str, str] = {}
    checksum_algorithm: str | None = None
    checksum_type: str | None = None
    key_id: str | None = None
    inside: str | None = None
    parts: Totals = NOTHING
    must_encrypt: bool = False
    plan: str | None = None
    length: int | None = None
    continued_by: str | None = None
    node: str | None = None

    @property
    def last_key_id(self) -> str | None:
        """The stored key or session that last added to the upload, which ends with it."""
        return self.key_id if self.continued_by is None else self.continued_by or None

    def encode(self) -> str:
        """Return the text of the attribute."""
        return msgspec.json.encode(self).decode()


class UploadResult(msgspec.Struct, frozen=True):
    """
    The result of a resumable upload, for a client that missed the final response.

    :param at: when the file was published.
    :param mode: the file's mode at that time.
    :param was_closed: see :class:`callfs.metadata.commands.Written`.
    """

    state: UploadState
    at: int
    mode: int
    was_closed: bool


RESULTS = RecordKind("job/uploaded", UploadResult)
"""The results, named by upload ID."""


class LinkResult(msgspec.Struct, frozen=True):
    """
    The latest attempt to store an upload through a link; see :mod:`callfs.fs.links.single_write`.

    :param inode_id: the ID of the file. It exists only if the attempt has succeeded.
    :param path: the file's path, in which / is the link's directory.
    :param is_confirmed: whether the attempt is known to have succeeded.
    :param claim_id: the claim on one of the link's uses, if they are limited.
    :param unresolved: the earlier attempts whose commands may still take effect, oldest first.
    :param content_id: the entity tag of the file's content, or ``None`` if it was not recorded.
    :param expires_at: the link's expiry. The record is kept until then, because a repetition can come at any time.
    """

    at: int
    inode_id: str
    path: str
    size: int
    is_confirmed: bool = False
    claim_id: str | None = None
    unresolved: tuple[LinkResult, ...] = ()
    content_id: str | None = None
    expires_at: int = 0


LINK_RESULTS = RecordKind("job/received", LinkResult)
"""The attempts, named by a hash of the link and the upload ID."""


class Claim(msgspec.Struct, frozen=True):
    """A completion in progress, and its last renewal; see :mod:`callfs.fs.uploads.claims`."""

    at: int


CLAIMS = RecordKind("job/completing", Claim)
"""The claims, named by upload ID."""

_decode = msgspec.json.Decoder(UploadState).decode


def state_of(item: Inode) -> UploadState:
    """Return the state of an upload."""
    assert item.headers is not None
    return _decode(item.headers[UPLOAD])


def is_resumable(inode: Inode) -> bool:
    """Return whether an inode is the directory of a resumable upload."""
    return RESUMABLE in (inode.headers or ())


def offset_mismatch(offset: int) -> Conflict:
    """Return the error for a request whose offset does not match the upload's."""
    return Conflict(f"the upload is at byte {offset}; query the offset with HEAD and resume from there")


def check_offset(state: UploadState, offset: int) -> None:
    """Check that a resumable upload has received exactly ``offset`` bytes."""
    if offset != state.parts.bytes:
        raise offset_mismatch(state.parts.bytes)


def key_of(path: str) -> str:
    """Return an object's path without its bucket."""
    return path.split("/", 2)[2]


def no_such_upload() -> NotFound:
    """Return the error for an unknown upload."""
    return NotFound("the upload does not exist; it was completed, aborted or has expired", s3_code="NoSuchUpload")


def upload_path(upload_id: str) -> str:
    """Return the hidden path of an upload. Raises :func:`no_such_upload` if the ID is malformed."""
    if not is_version(upload_id):
        raise no_such_upload()
    return paths.join(FIRM_PATH, upload_id)


def part_name(number: int) -> str:
    """Return the name of a part's file. Names sort by number."""
    return f"{number:05d}"


def part_number(part: Inode) -> int:
    """Return the number of a part."""
    return int(paths.name(part.path))


def find_upload(hidden: Sequence[Inode], upload_id: str, chain: Sequence[Inode], path: str) -> Inode:
    """
    Return an S3 upload of an object, or raise :func:`no_such_upload`.

    :param hidden: the existing inodes along the path of the upload, or of one of its parts.
    :param chain: the existing inodes along ``path``, the path of the object.
    """
    bucket = bucket_of(chain, path)
    if len(hidden) > 2 and hidden[2].path == upload_path(upload_id):
        retained = retained_of(hidden[2])
        is_in_bucket = retained.kind is Kind.UPLOAD and retained.ancestor_ids[0] == bucket.id
        if is_in_bucket and key_of(retained.path) == key_of(path):
            return hidden[2]
    raise no_such_upload()


def find_resumable(hidden: Sequence[Inode]) -> Inode:
    """Like :func:`find_upload`, but return a resumable upload."""
    if len(hidden) > 2 and is_resumable(hidden[2]):
        return hidden[2]
    raise no_such_upload()


def is_own(principal: Principal, item: Inode, path: str) -> bool:
    """
    Return whether an upload is the principal's.

    A key that can only append has only those that it began. Its tokens also have those of their ``sub``.
    """
    if principal.user != item.owner or not is_in_scope(principal, path):
        return False
    if principal.level >= Level.WRITE or principal.key_id == state_of(item).key_id:
        return True
    plan, token = state_of(item).plan, principal.token
    if plan is None or token is None or not token.sub:
        return False
    return bool(msgspec.json.decode(plan).get("sub") == token.sub)


def may_inspect(access: Access, item: Inode, path: str) -> bool:
    """Return whether the principal may list and abort an upload of the object at ``path``."""
    level = min(access.principal.level, max(access.by_ownership, access.by_grants))
    return is_own(access.principal, item, path) or (level >= Level.WRITE and is_in_scope(access.principal, path))


def check_may_inspect(access: Access, item: Inode, path: str) -> None:
    """Check that the principal may list and abort an upload."""
    if not may_inspect(access, item, path):
        raise PermissionDenied(f"the upload belongs to another user or key, and {path} needs write permission")


def check_may_continue(access: Access, item: Inode, path: str) -> None:
    """Check that the principal may add parts to an upload and complete it."""
    if not is_own(access.principal, item, path):
        raise PermissionDenied("the upload belongs to another user or key")
    check_may_store(access, path)


def check_may_store(access: Access, path: str) -> None:
    """Check that the principal may create or replace the file at ``path``."""
    exists = access.inode.path == path
    if not (access.level >= Level.WRITE if exists else access.may_create(path)):
        level = Level.WRITE if exists else Level.APPEND
        raise access.refusal(level, path, f"{access.principal.user} is not allowed to write {path}")


class BeginUpload(Command[Inode], frozen=True, kw_only=True, tag="begin_upload"):
    """
    Create an upload for the object at ``path``, and return its directory.

    :raises callfs.errors.FileNotFound: the bucket does not exist.
    :raises callfs.errors.NotAFile: the path is a directory.
    :raises callfs.errors.ParentNotADirectory: an ancestor is a file.
    """

    principal: Principal
    path: str
    inode_id: str
    state: UploadState
    expires_at: int

    needs_space = True

    def locks(self) -> tuple[str, ...]:
        if self.path == paths.ROOT:  # its lock would stop all other commands
            return super().locks()
        return (self.path,)


class PutPart(PutFile, omit_defaults=True, frozen=True, kw_only=True, tag="put_part"):
    """
    Add or replace a part, and postpone the upload's expiry. ``path`` is the hidden path of the part.

    :param object_path: the path of the upload's object.
    :param max_total: the maximum total size of the parts.
    :param offset: for a resumable upload, the total size that its parts must have before.
    :raises callfs.errors.Conflict: they have another size.
    :raises callfs.errors.NotFound: the upload does not exist.
    :raises callfs.errors.PayloadTooLarge: the parts would exceed ``max_total``.
    """

    object_path: str
    max_total: int
    expires_at: int
    offset: int | None = None

    def locks(self) -> tuple[str, ...]:
        return (paths.parent(self.path),)


class CompleteUpload(PutFile, omit_defaults=True, frozen=True, kw_only=True, tag="complete_upload"):
    """
    Publish the joined parts as :class:`callfs.metadata.commands.PutFile` does, and remove the upload.

    :param is_resumable: whether the upload is resumable. Its result is then recorded in :data:`RESULTS`.
    :param consumed: the IDs of the user's other resumable uploads that hold the content. They are removed too.
    :raises callfs.errors.NotFound: the upload does not exist.
    """

    upload_id: str
    is_resumable: bool = False
    consumed: tuple[str, ...] = ()

    def locks(self) -> tuple[str, ...]:
        return (self.path, *map(upload_path, (self.upload_id, *self.consumed)))


class DeclareLength(Command[Inode], frozen=True, kw_only=True, tag="declare_length"):
    """
    Set the deferred length of a resumable upload, and return its directory. The caller checks the permissions.

    :raises callfs.errors.NotFound: the upload does not exist.
    :raises callfs.errors.Conflict: the upload is not at ``offset``.
    :raises callfs.errors.BadRequest: the upload has another length.
    """

    upload_id: str
    offset: int
    length: int

    def locks(self) -> tuple[str, ...]:
        return (upload_path(self.upload_id),)


class AbortUpload(Command[None], frozen=True, kw_only=True, tag="abort_upload"):
    """
    Remove an upload of the object at ``path``, with its parts.

    :param principal: ``None`` if the caller has decided that the upload must go. ``path`` is then ignored.
    :raises callfs.errors.NotFound: the upload does not exist.
    """

    principal: Principal | None
    path: str
    upload_id: str

    def locks(self) -> tuple[str, ...]:
        return (upload_path(self.upload_id),)
