"""Passes a file's links and history to its successor. Editors save a file by replacing it with a new one."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import msgspec

from callfs import paths
from callfs.errors import BadRequest, PermissionDenied
from callfs.metadata.decisions.effects import AddLink, Effect, RemoveLink, UseLink
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.history.tracking import track_save
from callfs.metadata.decisions.placement.goals import chain_of
from callfs.model import Inode, Level, Link, Principal
from callfs.permissions import Access


def succeed_renamed(
    facts: Facts, at: int, principal: Principal, predecessor_id: str | None, chain: Sequence[Inode]
) -> tuple[Inode, list[Effect]]:
    """
    Return the file at the end of a chain as the successor of one that was renamed to make way, and the effects.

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
