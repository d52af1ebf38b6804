"""Checks that run on the headers of a write, before its body is read. The command repeats them."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from msgspec.structs import replace

from callfs.errors import BadRequest, NotAFile, ParentNotADirectory, PayloadTooLarge, PreconditionFailed
from callfs.fs.access import access_to
from callfs.fs.context import FileContext
from callfs.fs.quotas import within_quota
from callfs.fs.types import Upload
from callfs.metadata.decisions.tree.lookup import already_exists_error
from callfs.metadata.decisions.tree.preconditions import check_inside, check_preconditions
from callfs.metadata.features import Feature
from callfs.model import Inode, Level, Preconditions, Principal
from callfs.permissions import OTHERS_MAY_READ, Access, check_scope

DIGEST_ALGORITHMS = frozenset({"md5", "sha1", "sha256", "sha512"})
"""The digest algorithms that a client may declare, by ``hashlib`` name."""


class CheckedWrite(NamedTuple):
    """
    A write that has passed the checks.

    :param upload: the upload to write; see :func:`_confined`.
    :param chain: the existing inodes along the path.
    :param existing: the file that would be replaced.
    """

    upload: Upload
    chain: Sequence[Inode]
    existing: Inode | None


async def check_create(context: FileContext, principal: Principal, path: str, upload: Upload) -> CheckedWrite:
    """
    Check that a file may be created, before reading the body.

    :raises callfs.errors.CallFSError: :class:`callfs.metadata.commands.CreateFile` would be rejected, or the upload
        violates its limits.
    """
    existing, access, chain = await _resolve(context, principal, path, upload.preconditions)
    if existing is not None:
        raise already_exists_error(existing)
    _check_parent(access, path)
    check_preconditions(None, upload.preconditions)
    check_upload(context, upload)
    upload = await within_quota(context, principal, chain, None, upload)
    return CheckedWrite(_confined(upload, chain), chain, None)


async def check_put(context: FileContext, principal: Principal, path: str, upload: Upload) -> CheckedWrite:
    """
    Check that a file may be created or replaced, before reading the body.

    :raises callfs.errors.CallFSError: :class:`callfs.metadata.commands.PutFile` would be rejected, or the upload
        violates its limits.
    """
    existing, access, chain = await _resolve(context, principal, path, upload.preconditions)
    if existing is None:
        _check_parent(access, path)
    elif existing.is_directory:
        raise NotAFile(f"{path} is a directory")
    elif access.level < Level.WRITE:
        raise access.refusal(Level.WRITE, path, f"{principal.user} is not allowed to write {path}")
    check_preconditions(existing, upload.preconditions)
    check_upload(context, upload)
    upload = await within_quota(context, principal, chain, existing, upload)
    return CheckedWrite(_confined(upload, chain), chain, existing)


def _confined(upload: Upload, chain: Sequence[Inode]) -> Upload:
    """
    Return an upload that is refused if its nearest private directory is no longer above the file.

    Otherwise, if that directory were moved while the body arrives, the write would recreate it as a public one.
    """
    for inode in reversed(chain):
        if inode.id == upload.preconditions.inside:
            break
        if inode.is_directory and not inode.mode & OTHERS_MAY_READ:
            return replace(upload, preconditions=replace(upload.preconditions, inside=inode.id))
    return upload


async def confine(
    context: FileContext, principal: Principal, path: str, directory: str | None, preconditions: Preconditions
) -> Preconditions:
    """
    Add the condition that ``path`` is written inside a private directory, if the client has named one.

    :raises callfs.errors.PreconditionFailed: ``directory`` is not a private directory above ``path``.
    """
    if directory is None:
        return preconditions
    _, access, _ = await _resolve(context, principal, path, preconditions)
    found = next((inode for inode in access.chain if inode.path == directory), None)
    if found is None or not found.is_directory or found.mode & OTHERS_MAY_READ:
        raise PreconditionFailed(
            f"the private directory {directory} was moved, removed or made public; nothing was stored. "
            "Check that the destination is private before you try again"
        )
    return replace(preconditions, inside=found.id) if context.metadata.supports(Feature.FORMAT_3) else preconditions


def check_upload(context: FileContext, upload: Upload) -> None:
    """
    Validate an upload's declared backend, size and digests.

    :raises callfs.errors.BadRequest: the backend is unknown, or a digest algorithm is not supported.
    :raises callfs.errors.PayloadTooLarge: the declared size exceeds the limit.
    """
    if upload.backend is not None:
        context.require_backend(upload.backend)
    if upload.declared_size is not None and upload.declared_size > upload.max_size:
        raise too_large(upload)
    for digest in upload.digests:
        if digest.algorithm not in DIGEST_ALGORITHMS:
            raise BadRequest(f"unsupported digest algorithm {digest.algorithm!r}")


def too_large(upload: Upload) -> PayloadTooLarge:
    """Return the error for a body that exceeds the size limit."""
    return PayloadTooLarge(f"the body exceeds the limit of {upload.max_size} bytes")


async def _resolve(
    context: FileContext, principal: Principal, path: str, preconditions: Preconditions
) -> tuple[Inode | None, Access, Sequence[Inode]]:
    """Return the inode at ``path`` if it is visible, the principal's access, and the whole chain."""
    check_scope(principal, path)
    access = await access_to(context.metadata, principal, path)
    check_inside(access.whole_chain, path, preconditions)
    return (access.inode if access.inode.path == path else None), access, access.whole_chain


def _check_parent(access: Access, path: str) -> None:
    deepest = access.inode
    if not deepest.is_directory:
        raise ParentNotADirectory(f"{deepest.path} is a file, not a directory")
    if not access.may_create(path):
        default = f"{access.principal.user} is not allowed to create entries in {deepest.path}"
        raise access.refusal(Level.APPEND, path, default)
