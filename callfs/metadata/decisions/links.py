"""Decisions for ``IssueLink`` and ``ConsumeLink``."""

from __future__ import annotations

import msgspec

from callfs import paths
from callfs import permissions as access
from callfs.errors import (
    Conflict,
    FileNotFound,
    LinkExpired,
    LinkNotFound,
    LinkUsed,
    NotADirectory,
    NotAFile,
    PermissionDenied,
)
from callfs.metadata.commands import ConsumeLink, IssueLink
from callfs.metadata.decisions.effects import AddLink, Decision, UseLink
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.lookup import existing_inode
from callfs.model import DEFAULT_LINK_TERMS, Link, LinkKind


def issue_link(command: IssueLink, facts: Facts) -> Decision:
    """Decide :class:`callfs.metadata.commands.IssueLink`."""
    terms = DEFAULT_LINK_TERMS if isinstance(command.more, msgspec.UnsetType) else command.more
    inode, _ = existing_inode(facts, command.path, command.principal)
    if inode.id != command.inode_id:
        raise FileNotFound(f"{command.path} has been replaced by a different file")
    if inode.is_directory and terms.kind is LinkKind.FILE:
        raise NotAFile(f"{command.path} is a directory, but this type of link requires a file")
    if not inode.is_directory and terms.kind is not LinkKind.FILE:
        raise NotADirectory(f"{command.path} is a file, but this type of link requires a directory")
    if facts.enforces_mode and not access.may_read(command.principal, inode):
        raise PermissionDenied(f"{command.path} belongs to another user")
    if facts.link(command.token_hash) is not None:
        raise Conflict("this link already exists")
    link = Link(
        token_hash=command.token_hash,
        inode_id=inode.id,
        created_by=command.principal.user,
        created_at=command.at,
        expires_at=command.expires_at,
        more=command.more,
    )
    return Decision(link, (AddLink(link),))


def consume_link(command: ConsumeLink, facts: Facts) -> Decision:
    """Decide :class:`callfs.metadata.commands.ConsumeLink`."""
    link = facts.link(command.token_hash)
    inode = None if link is None else facts.inode(link.inode_id)
    if link is None or inode is None or inode.path.startswith(paths.ELLIPSIS):
        raise LinkNotFound("no such link, or its file no longer exists")
    if command.at >= link.expires_at:
        raise LinkExpired("the link has expired")
    if link.used_at is not None:
        raise LinkUsed("the link has been used")
    used = msgspec.structs.replace(link, used_at=command.at)
    return Decision(used, (UseLink(link.token_hash, command.at),))
