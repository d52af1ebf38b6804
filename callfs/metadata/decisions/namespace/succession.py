"""Passes a file's links and history to its successor. Editors save a file by replacing it with a new one."""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

import msgspec

from callfs import paths
from callfs.errors import BadRequest, PermissionDenied
from callfs.metadata.decisions.effects import AddLink, Effect, RemoveLink, UseLink
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.history.retention import deleted_as_version, retained_at
from callfs.metadata.decisions.history.tracking import as_backup, join_document, keep_as_backup, track_save
from callfs.metadata.decisions.namespace.readers import Readers
from callfs.metadata.decisions.placement.goals import chain_of
from callfs.metadata.history.authors import Actor, as_succeeded
from callfs.metadata.history.items import retained_of
from callfs.metadata.quotas import charged_to, charged_user
from callfs.model import Inode, Level, Link, Principal
from callfs.permissions import Access


class Succession(NamedTuple):
    """
    What a new or moved entry inherits.

    :param effects: the changes to vacancies.
    :param predecessor_id: the file that it succeeds, if any.
    :param predecessor: that file, unless it has been destroyed. It is being replaced, was renamed, or is retained.
    :param left_at: when that file left the name. A later link was meant for the old content, and stays.
    :param is_young: false if the entry has had a life of its own. It then keeps its own history.
    """

    readers: Readers
    effects: Sequence[Effect] = ()
    predecessor_id: str | None = None
    predecessor: Inode | None = None
    left_at: int | None = None
    is_young: bool = False


def with_readers(inode: Inode, readers: Readers) -> Inode:
    """Return an inode with a mode and an owner. Its content stays charged to the same user."""
    changed = msgspec.structs.replace(inode, mode=readers.mode, owner=readers.owner)
    return changed if inode.is_directory else charged_to(changed, charged_user(inode))


def succeed(
    facts: Facts, at: int, actor: Actor, succession: Succession, chain: Sequence[Inode]
) -> tuple[Inode, list[Effect]]:
    """
    Return the entry at the end of a chain with all that it inherits, and the effects.

    A predecessor that is being replaced must be retained or removed by the caller, after these effects.
    """
    readers, old, left_at = succession.readers, succession.predecessor, succession.left_at
    successor, effects = with_readers(chain[-1], readers), [*succession.effects]
    if old is None:
        return successor, effects
    if readers.gets_links:
        links = (link for link in facts.links_of(old.id) if left_at is None or link.created_at <= left_at)
        effects += moved_links(links, successor)
    if not (readers.gets_versions and succession.is_young):
        return successor, effects
    if paths.is_hidden(old.path):
        successor, joining = _join_deleted(facts, at, actor, old, successor, chain[:-1])
        return successor, effects + joining
    was_renamed = old.path != successor.path
    successor, joining = join_document(facts, at, old, successor, chain[:-1], was_renamed)
    if joining and was_renamed:
        joining.append(keep_as_backup(old, successor, at))
    return successor, effects + joining


def _join_deleted(
    facts: Facts, at: int, actor: Actor, item: Inode, successor: Inode, ancestors: Sequence[Inode]
) -> tuple[Inode, list[Effect]]:
    retained = retained_of(item)
    former = msgspec.structs.replace(item, path=paths.join(ancestors[-1].path, paths.name(retained.path)))
    now = retained_at((*ancestors, former), retained.kind, retained.at, retained.actor, retained.expires_at)
    if now != retained or retained.expires_at <= at:
        return successor, []  # an item is judged by its former ancestors too, and those have changed
    was_renamed = former.path != successor.path
    successor, effects = join_document(facts, at, former, successor, ancestors, was_renamed)
    if was_renamed:
        former = as_backup(former, successor, at)
    return successor, effects + deleted_as_version(
        facts, at, actor, item, as_succeeded(former, successor), ancestors
    )


def succeed_renamed(
    facts: Facts, at: int, principal: Principal, predecessor_id: str | None, chain: Sequence[Inode]
) -> tuple[Inode, list[Effect]]:
    """
    Return the file at the end of a chain as the successor of one that was renamed to make way, and the effects.

    This serves the commands that name their predecessor.
    A link that was created after the rename was meant for the old content, and stays.

    :param predecessor_id: the renamed file. If it is ``None`` or has been deleted, nothing is passed.
    """
    successor = chain[-1]
    predecessor = None if predecessor_id in (None, successor.id) else facts.inode(str(predecessor_id))
    if predecessor is None or paths.is_hidden(predecessor.path):
        return successor, []
    if Access.along(principal, chain_of(facts, predecessor)).level_at(predecessor.path) < Level.WRITE:
        raise PermissionDenied("the replaced file belongs to another user")
    if predecessor.is_directory or successor.is_directory:
        raise BadRequest("links can only pass from one file to another")
    successor, tracking = track_save(facts, at, predecessor, successor, chain[:-1])
    links = [link for link in facts.links_of(predecessor.id) if link.created_at <= predecessor.ctime]
    return successor, [*moved_links(links, successor), *tracking]


def moved_links(links: Iterable[Link], successor: Inode) -> list[Effect]:
    """Return the effects that give links a new target. Apply them while both files exist."""
    effects: list[Effect] = []
    for link in links:
        terms = msgspec.structs.replace(link.terms, issued_for=link.terms.issued_for or link.inode_id)
        passed = msgspec.structs.replace(link.with_terms(terms), inode_id=successor.id)
        effects += (RemoveLink(link.token_hash), AddLink(passed))
        if link.used_at is not None:
            effects.append(UseLink(link.token_hash, link.used_at))
    return effects
