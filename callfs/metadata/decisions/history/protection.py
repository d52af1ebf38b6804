"""The rules that keep content inside a protected directory, where everything that is displaced is retained."""

from __future__ import annotations

from collections.abc import Sequence

from callfs import paths
from callfs.errors import Conflict
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.history.items import BY_PATH
from callfs.metadata.history.policy import firm_keep
from callfs.model import Inode


def check_stays_inside(source: Sequence[Inode], destination: str, at: int) -> None:
    """Refuse to take the last inode of a chain, or content that was retained there, out of its protection."""
    if firm_keep(source, at) and not destination.startswith(paths.subtree_start(top := source[1].path)):
        raise Conflict(f"{top} has firm retention, so neither it nor its content can move out; copy it instead")


def check_not_protected(chain: Sequence[Inode], at: int, action: str) -> None:
    """Refuse an action on a protected directory or its content."""
    if firm_keep(chain, at):
        raise Conflict(f"{chain[1].path} has firm retention, so {chain[-1].path} can't be {action}")


def check_protection_may_end(facts: Facts, directory: Inode) -> None:
    """Refuse to remove a protected directory that has entries or history."""
    if facts.has_children(directory.id) or BY_PATH.scan(facts, paths.subtree_start(directory.path), 1):
        raise Conflict(
            f"{directory.path} has firm retention, so it can be removed only when it is empty and its history has "
            "expired; its entries can be deleted"
        )
