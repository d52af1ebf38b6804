"""The state of a resumable upload: its parameters, its progress and its result."""

import msgspec

from callfs.errors import BadRequest, PayloadTooLarge
from callfs.fs.write.spec import MAX_COLLECTED_BYTES, WriteSpec
from callfs.fs.write.token_writes import is_within_token
from callfs.model import Level, Principal
from callfs.paths import ROOT, is_within
from callfs.runtime.quantities import size_text

PARTIAL = "partial"

_TOKEN_EXPIRY_SECONDS = 86_400.0


class UploadPlan(WriteSpec, frozen=True, kw_only=True, omit_defaults=True):
    """
    The parameters that a client specified when it created an upload, including the options of its write.

    :param user: the user who created the upload. No other user can append to it.
    :param account: the :meth:`~callfs.fs.users.Users.account_id` of that user, if it is a stored user.
    :param key_id: the stored key that created the upload.
    :param sub: the ``sub`` of the token that created the upload, or ``None`` if the key was used directly. For
        a part, it identifies the upload link whose visitor sends the data.
    :param length: the total size in bytes, or the maximum size if ``deferred`` is true.
    :param deferred: whether the client has yet to declare the length.
    :param path: the path of the new file, or empty for a part that will be concatenated with others.
    :param content_id: the entity tag of the new content. It shows whether the publishing command was already
        applied.
    :param said: the upload metadata, exactly as the client sent it.
    :param concat: :data:`PARTIAL` for a part, the list of parts for a concatenation, or empty for an ordinary
        upload.
    :param found: the entity tag at the path before the first attempt to publish, empty if there was no file, or
        ``None`` before that attempt. It is recorded only for an upload that may replace any file.
    :param continued_by: the key that last took the upload over, or an empty string for one in the configuration.
    :param part_of: for the chunks of a link, the path of their file.
    :param erase_serial: the latest serial when the upload began; see :mod:`callfs.metadata.erase_orders`.
    """

    user: str
    length: int
    path: str
    content_id: str
    account: str | None = None
    key_id: str | None = None
    sub: str | None = None
    deferred: bool = False
    said: str = ""
    concat: str = ""
    found: str | None = None
    continued_by: str | None = None
    part_of: str = ""
    erase_serial: int = 0

    @property
    def target(self) -> str:
        """The path of the file, or the root for a part whose file is not known yet."""
        return self.path or self.part_of or ROOT

    @property
    def last_key_id(self) -> str | None:
        """The stored key or session that last added to the upload."""
        return self.key_id if self.continued_by is None else self.continued_by or None

    @property
    def is_part(self) -> bool:
        """Whether this is a part for concatenation, which does not become a file on its own."""
        return not self.path

    @property
    def fits_memory(self) -> bool:
        """Whether the file is published from memory if one request brings all of it."""
        return not (self.is_part or self.deferred) and 0 < self.length <= MAX_COLLECTED_BYTES

    def claimed_bytes(self, received: int) -> int:
        """Return what the upload takes from its user's quota. A link's visitor cannot claim more than was sent."""
        return received if self.deferred or self.is_through_link else self.length

    @property
    def is_through_link(self) -> bool:
        """Whether a link's visitor sends this part in the name of the link's creator."""
        return self.is_part and self.sub is not None

    @property
    def is_final(self) -> bool:
        """Whether this is a concatenation of parts."""
        return bool(self.concat) and not self.is_part

    def expiry_seconds(self, configured: float) -> float:
        """Return the idle time after which the upload expires, given ``server.upload_expiry``."""
        return configured if self.sub is None else min(configured, _TOKEN_EXPIRY_SECONDS)

    def is_open_to(self, principal: Principal, account: str | None) -> bool:
        """
        Return whether a principal may see, continue and delete the upload.

        A limited key may use its own uploads, and those of its user's other keys only where it may write. A token
        may use those that it could have created, if they have its ``sub``. Without one, they must have its key.

        :param account: the principal's :attr:`account`.
        """
        if self.is_through_link and account is None:  # a link can act without a key
            account = self.account
        if (self.user, self.account) != (principal.user, account):
            return False
        if (token := principal.token) is not None:
            return self._is_from_holder(principal) and is_within_token(token, self.path, self, self.length)
        may_write = principal.level >= Level.WRITE and is_within(self.path or ROOT, principal.scope)
        return may_write or (principal.key_id is not None and self.key_id == principal.key_id)

    def may_delete_for(self, principal: Principal, new: UploadPlan) -> bool:
        """Return whether a principal may give up this upload in favor of a new one, which has been admitted."""
        if principal.token is None or not principal.token.sub:  # tokens without a sub can have different holders
            return self.is_open_to(principal, new.account)
        # An application may sign each token for one path, type and size, so those limits do not matter here.
        return (self.user, self.account) == (new.user, new.account) and self._is_from_holder(principal)

    def _is_from_holder(self, principal: Principal) -> bool:
        """Return whether the holder of a token began the upload, with this key or with one that it succeeds."""
        if principal.token is None or self.sub != principal.token.sub:
            return False
        if self.key_id == principal.key_id:
            return True
        needed = Level.APPEND if self.preconditions.if_none_match == ("*",) else Level.WRITE
        return bool(self.sub) and principal.level >= needed and is_within(self.path, principal.scope)


def with_length(plan: UploadPlan, length: int, offset: int) -> UploadPlan:
    """
    Return the plan with the length that the client has now declared. Repeating the same length is allowed.

    :param offset: the number of bytes received so far.
    :raises callfs.errors.PayloadTooLarge: the length exceeds the limit.
    :raises callfs.errors.BadRequest: the client declared a different length before, or has already sent more.
    """
    if not plan.deferred:
        if length != plan.length:
            raise BadRequest(f"the upload's length is {plan.length} and cannot be changed")
        return plan
    if length > plan.length:
        raise PayloadTooLarge(f"the upload exceeds the limit of {size_text(plan.length)}")
    if length < offset:
        raise BadRequest(f"the upload already has {offset} bytes")
    return msgspec.structs.replace(plan, length=length, deferred=False)


class StoredFile(msgspec.Struct, frozen=True, kw_only=True):
    """
    The result of a finished upload.

    :param etag: the file's entity tag at the time it was stored.
    :param readers: see :meth:`callfs.fs.write.spec.WriteSpec.outcome`.
    """

    plan: UploadPlan
    etag: str
    readers: str | None = None


class Progress(msgspec.Struct, frozen=True, kw_only=True):
    """
    The progress of an upload.

    :param offset: the number of bytes stored durably. It reaches the full length only once the file exists.
    :param expires_at: the timestamp at which the upload expires unless more data arrives.
    :param etag: the file's entity tag, once the file exists.
    """

    id: str
    plan: UploadPlan
    offset: int
    expires_at: int
    etag: str | None = None
    readers: str | None = None

    @property
    def awaits_publication(self) -> bool:
        """Whether all bytes of a file have arrived, but the file does not exist. A client must not be told that."""
        return self._has_all_bytes and self.etag is None and not self.plan.is_part

    @property
    def is_finished_part(self) -> bool:
        """Whether this is a part that can be concatenated."""
        return self._has_all_bytes and self.plan.is_part

    @property
    def _has_all_bytes(self) -> bool:
        return not self.plan.deferred and self.offset == self.plan.length


class Part(msgspec.Struct, frozen=True):
    """
    A finished part.

    :param id: the ID of the part's upload.
    :param blob_id: the ID of the part's blob, if the part is on another node.
    :param instance_id: the node that holds that blob.
    """

    id: str
    size: int
    blob_id: str = ""
    instance_id: str = ""
