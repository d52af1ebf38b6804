"""
The lines of a store's backups: which ones a store may expire, and which one a restore uses. Nothing here does I/O.

A *series* is the backups of one node, or of the cluster, in one directory or repository. A *line* is the part of a
series in which each backup continues the one before. Normally there is one line. A store that provably lacks the
newest backup has *diverged*, and gets a line of its own; see :mod:`callfs.offline.continuity`.

The *owner* is the line of the newest backup that is not marked as diverged. Another line can take over:

- by itself after a restore, a recorded rewind or a salvage, which *succeed* the owner's line;
- by force, with ``--take-over``.

The owner expires its own backups and those that its line began from. A diverged store expires only the backups that
it has made since. Backups without a line belong to the owner.

All functions take the manifests of one store's backups, with each series in order.
"""

from collections.abc import Sequence
from typing import NamedTuple

from msgspec.structs import replace

from callfs.offline.generation import About

_RECENT_BACKUPS = 3
"""A second writer counts as active for this many backups, because two nightly jobs do not alternate strictly."""


def is_diverged(backup: About) -> bool:
    """Return whether a store made a backup while it was not the owner."""
    return backup.line is not None and backup.line.is_diverged


def is_same_line(one: About, other: About) -> bool:
    """Return whether two backups are known to belong to one line."""
    return one.line is not None and other.line is not None and _line_of(one) == _line_of(other)


def _line_of(backup: About) -> tuple[str, str, int]:
    return backup.instance_id, backup.claim.installation, backup.line.number if backup.line else 0


def serial_of(backup: About) -> int:
    """Return the serial number of a backup, or 0 if it has no line."""
    return backup.line.serial if backup.line else 0


def _takeover(backup: About) -> int:
    """Return the serial number at which a backup's line, or its installation, last took over."""
    return max(backup.claim.term, backup.line.takeover if backup.line else 0)


def heads(backups: Sequence[About]) -> list[About]:
    """Return the newest backup of each line."""
    return list({_line_of(each): each for each in sorted(backups, key=serial_of) if each.line is not None}.values())


def head_of(backup: About, backups: Sequence[About]) -> About:
    """Return the head of a backup's line. It can have diverged even if no other line has followed in its series."""
    return next(each for each in heads(backups) if is_same_line(each, backup))


def newest_of_owner(series: Sequence[About]) -> About | None:
    """Return the newest backup of a series that is not marked as diverged."""
    return next((each for each in reversed(series) if not is_diverged(each)), None)


def previous_of(new: About, series: Sequence[About]) -> About | None:
    """Return the backup whose calendar rules a new one continues: that of its line, or else the owner's."""
    own = (each for each in reversed(series) if is_same_line(each, new) or each.line is None)
    return next(own, None) or newest_of_owner(series)


def is_inherited(backup: About, by: About) -> bool:
    """Return whether the line of ``by`` began from a backup of another line, or from a later one of that line."""
    if backup.line is None or by.line is None or backup.instance_id != by.instance_id:
        return False
    return backup.line.serial <= dict(by.line.inherits).get(backup.line.number, 0)


def is_other_branch(head: About, own: About) -> bool:
    """Return whether a head is on another branch than a backup. Across series, it must have diverged."""
    is_comparable = is_diverged(head) or head.instance_id == own.instance_id
    return is_comparable and not is_same_line(head, own) and not is_inherited(head, own)


def is_superseded(head: About, backups: Sequence[About]) -> bool:
    """Return whether a later line has begun from the head of a line."""
    return any(is_inherited(head, each) for each in heads(backups))


def acting_as(series: Sequence[About], number: int | None) -> About:
    """
    Return the manifest by which a store prunes a series without making a backup.

    :param number: the line of its last backup there, if that is known.
    """
    head = newest_of_owner(series) or series[-1]
    lines = sorted(heads(series), key=lambda each: not is_same_line(each, head))  # two takeovers can share a number
    own = next((each for each in lines if each.line and each.line.number == number), head)
    if own.line is None or head.line is None or is_same_line(own, head):
        return own
    return replace(own, line=replace(own.line, is_diverged=True))


def is_ancestor(other: About, backup: About) -> bool:
    """Return whether nothing is known to separate a backup from the line of another."""
    if other.line is None or backup.line is None or other.instance_id != backup.instance_id:
        return not is_diverged(other)
    return is_same_line(other, backup) or is_inherited(other, backup)


def may_expire(own: About, other: About) -> bool:
    """Return whether the rules of a store apply to a backup. ``own`` is the store's newest manifest."""
    if is_diverged(own):
        return is_diverged(other) and is_same_line(own, other) and not _has_more(other, own)
    return is_ancestor(other, own) and not _has_more(other, own)


def _has_more(other: About, own: About) -> bool:
    """Return whether a backup is the last with changes that a line has lost, or has never had."""
    if own.line is None:
        return False
    if other.at in own.line.spared:
        return True
    is_unforeseen = is_same_line(own, other) or serial_of(other) >= own.line.serial
    return is_unforeseen and own.position.has_change(other.position.change) is False


def rivals(own: About, backups: Sequence[About]) -> list[About]:
    """Return the heads of the lines that have diverged from a store's, or that have changes which it lacks."""
    ends = [each for each in heads(backups) if not is_same_line(each, own)]
    found = [each for each in ends if is_other_branch(each, own) or _has_more(each, own)]
    spared = [each for each in backups if each not in ends and _has_more(each, own)]
    return [*found, *spared]


def second_writer(own: About, backups: Sequence[About]) -> About | None:
    """Return a recent backup of a diverged store, unless the owner has taken over by force since."""
    since = max(serial_of(own) - _RECENT_BACKUPS - 1, _takeover(own))
    for each in reversed(rivals(own, backups)):
        # The backups of a node and of a cluster are compared only by their installations.
        is_known = each.claim.installation in (own.claim.installation, *own.claim.replaces)
        if is_diverged(each) and serial_of(each) > since and (each.instance_id == own.instance_id or not is_known):
            return each
    return None


class Choice(NamedTuple):
    """
    The backups that a restore considers.

    :param chosen: the one to restore, or ``None`` if the owner must decide.
    :param others: the newest backups of the other lines, or of all lines if none is chosen.
    """

    chosen: About | None
    others: list[About]


def choose(newest: About, backups: Sequence[About]) -> Choice:
    """
    Return the line that took over, or else the only one whose tree has changed since the fork.

    :param newest: the owner's newest backup among the series that qualify.
    :param backups: those series, and the backups of other installations.
    """
    if newest.line is None:  # nothing is known about it
        return Choice(newest, [each for each in heads(backups) if not is_superseded(each, backups)])
    newest = head_of(newest, backups)
    others = rivals(newest, backups)
    contenders = [newest]
    for each in others:
        assert newest.line is not None
        # An automatic takeover by a copy that nobody has used yields to the store that is still in use.
        is_outdated = not newest.line.is_forced and each.line is not None and each.line.changed > _takeover(newest)
        if not _has_taken_over(newest, each) or (is_outdated and _is_ahead(each, newest)):
            contenders.append(each)
    for each in contenders:
        if all(_is_ahead(each, other) for other in contenders if other is not each):
            return Choice(each, [other for other in (newest, *others) if other is not each])
    return Choice(None, [newest, *others])


def _has_taken_over(owner: About, other: About) -> bool:
    """Return whether a line took over from another. A takeover from before their fork does not count."""
    if is_diverged(owner) or not _takeover(owner):
        return False
    if other.line is None or other.claim.installation in owner.claim.replaces:
        return True
    return (other.line.serial if is_same_line(owner, other) else other.line.number) < _takeover(owner)


def _is_ahead(one: About, other: About) -> bool:
    """Return whether only the first of two backups has changed its tree since their fork."""
    return _has_tree(one, other) and not _has_tree(other, one)


def _has_tree(one: About, other: About) -> bool:
    """Return whether a backup is known to have gone through the last change of another."""
    if one.line is None or not other.position.epochs:
        return False
    change = other.position.change
    if change is None or change.is_same_entry(one.position.change) or change.checksum in one.line.passed:
        return True
    # The store has answered for the backups that existed. Its manifest knows less, and answers for later ones.
    return serial_of(other) >= one.line.serial and bool(one.position.has_change(change))
