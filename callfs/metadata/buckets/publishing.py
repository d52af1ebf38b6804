"""
The commands that change a bucket's :class:`callfs.publishing.Publication`, and the ACL ``public-read`` of objects.

That ACL is the attribute ``:public``. In the headers of a write it is a request, which the decision checks. On a
file it is a *seal*: a digest of the bucket's token, the key, the file, its content, and the restores and moves
of the entries along its path. A copy, an overwrite, a move or a restore therefore voids the seal for good.
"""

import hashlib
from collections.abc import Sequence

import msgspec
from msgspec import UNSET, UnsetType

from callfs.metadata.commands import Command
from callfs.metadata.system_attributes import ARRIVED, PUBLIC, RESTORED
from callfs.model import Inode, Principal
from callfs.permissions import OTHERS_MAY_READ, Access
from callfs.publishing import VISITOR, AccessBlock, Ownership, PublicPolicy, Publishers, key_of, publication_of

REQUEST, REQUEST_OF_MANAGER = "request", "request of manager"
"""The values of ``:public`` in a write, without and with ``s3.managers_may_publish``."""


def acl_request(managers_may_publish: bool) -> str:
    """Return the value of ``:public`` by which a write asks for ``public-read``."""
    return REQUEST_OF_MANAGER if managers_may_publish else REQUEST


def seal_of(chain: Sequence[Inode]) -> str | None:
    """Return the seal for the file at the end of a chain, or ``None`` if its bucket has no token."""
    file, token = chain[-1], publication_of(chain[1]).acl_token
    if token is None:
        return None
    restores = [each.headers[RESTORED] for each in chain if each.headers and RESTORED in each.headers]
    moves = [each.headers[ARRIVED] for each in chain[2:] if each.headers and ARRIVED in each.headers]
    sealed = msgspec.json.encode((token, key_of(file.path), file.id, file.content_id, restores, moves))
    return hashlib.sha256(sealed).hexdigest()[:24]


def has_public_acl(chain: Sequence[Inode]) -> bool:
    """Return whether the file at the end of a chain has ``public-read``, whether or not that is in effect."""
    headers = chain[-1].headers
    return headers is not None and PUBLIC in headers and headers[PUBLIC] == seal_of(chain)


def first_private(chain: Sequence[Inode]) -> Inode | None:
    """Return the first entry of a chain that keeps the bucket's publication from reaching the end."""
    return next((each for each in chain[2:] if not each.mode & OTHERS_MAY_READ), None)


def is_public(chain: Sequence[Inode]) -> bool:
    """Return whether a visitor can download the file at the end of a chain, by a grant, a policy or an ACL."""
    file = chain[-1]
    if len(chain) > 2 and first_private(chain) is None:
        publication = publication_of(chain[1])
        if publication.active_policy.allows_download(key_of(file.path)):
            return True
        if has_public_acl(chain) and not publication.blocks.ignore_public_acls:
            return True
    return bool(Access.along(VISITOR, chain).level_at(file.path))


class SetPublication(Command[None], omit_defaults=True, frozen=True, kw_only=True, tag="set_publication"):
    """
    Change the fields of a bucket's publication that are not ``UNSET``.

    :param managers_may_publish: the value of ``s3.managers_may_publish``.
    :param has_public_grants: whether a grant to ``anyone`` reaches into the bucket.
    :raises callfs.errors.FileNotFound: the bucket does not exist.
    :raises callfs.errors.PermissionDenied: the principal does not manage the bucket, or the change publishes
        something that the principal or the public access block does not permit.
    """

    principal: Principal
    path: str
    managers_may_publish: bool = False
    has_public_grants: bool = False
    policy: PublicPolicy | UnsetType | None = UNSET
    is_listed: bool | UnsetType = UNSET
    block: AccessBlock | UnsetType | None = UNSET
    publishers: Publishers | UnsetType | None = UNSET
    ownership: Ownership | UnsetType | None = UNSET

    def locks(self) -> tuple[str, ...]:
        return (self.path,)


class CreateAclToken(Command[None], frozen=True, kw_only=True, tag="create_acl_token"):
    """
    Give a bucket a token unless it has one. This precedes the first request for ``public-read``.

    :param path: the object that the principal is about to publish. It need not exist.
    :raises callfs.errors.PermissionDenied: the principal may not publish that object.
    """

    principal: Principal
    path: str
    managers_may_publish: bool
    token: str

    def locks(self) -> tuple[str, ...]:
        return ("/" + self.path.split("/")[1],)


class SetObjectAcl(Command[None], frozen=True, kw_only=True, tag="set_object_acl"):
    """
    Give a live file the ACL ``public-read``, or take it away.

    :param request: a value for ``:public`` as in a write, or ``None`` for ``private``.
    :param version_id: the version that must still be the current one, if any.
    :raises callfs.errors.PermissionDenied: the principal may not change the file, or may not publish it.
    :raises callfs.errors.Conflict: the file is private, or the version is not current.
    """

    principal: Principal
    path: str
    request: str | None
    version_id: str | None

    def locks(self) -> tuple[str, ...]:
        return (self.path,)
