"""
The rule for local and off-site backups: a backup continues the previous one. These functions do no I/O.

A *series* is the backups of one node, or of the cluster, in one directory or repository. A *line* is the part of a
series in which each backup continues the one before. Normally there is one line. A store that provably lacks the
newest backup has *diverged*, and gets a line of its own.

The *owner* is the line of the newest backup that is not marked as diverged. Another line can take over:

- by itself after a restore, a recorded rewind or a salvage, which *succeed* the owner's line;
- by force, with ``--take-over``.

The owner expires its own backups and those that its line began from. A diverged store expires only the backups that
it has made since. Backups from before release 0.7.0 have no line, and belong to the owner.

All functions take the manifests of one store's backups, with each series in order.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from msgspec.structs import replace

from callfs.fs.changes.position import Point, Position
from callfs.offline.claims import Claim, claim_for, installations_in
from callfs.offline.generation import About, Line
from callfs.offline.lineage import Lineage, Seen

_RECORDED_EPOCHS = 8
"""The number of epochs in a manifest. They let a restore compare lines without a store."""
_RECENT_BACKUPS = 3
"""A second writer counts as active for this many backups, because two nightly jobs do not alternate strictly."""


@dataclass(frozen=True)
class Copy:
    """
    The store that makes a backup.

    :param may_lag: whether it is a replica, which can be behind its own earlier backups while it catches up.
    :param has_other_entry: returns whether its feed has a different entry in the place of a point.
    """

    lineage: Lineage
    position: Position
    may_lag: bool
    has_other_entry: Callable[[Point], bool]

    def contains(self, point: Point) -> bool | None:
        """Return whether the store has come through a point, or ``None`` if there is no proof either way."""
        if is_contained := self.position.contains(point):
            return not self.has_other_entry(point)
        return None if self.may_lag and self.position.is_behind(point) else is_contained

    def continues(self, backup: About) -> bool | None:
        """Return whether the store descends from a backup. ``False`` is the proof that it has diverged."""
        if not (backup.position.epochs and self.position.epochs):
            return None
        is_contained = self.contains(backup.position.end)
        if is_contained is None and self.position.is_behind(backup.position.end):
            # A replica that merely lags is on the way to the backup's position.
            return False if backup.position.contains(self.position.end) is False else None
        return is_contained

    def may_adopt(self, backup: About) -> bool:
        """Return whether the store certainly descends from a backup. A rewind hides where earlier epochs ended."""
        return bool(self.continues(backup)) and backup.position.end.epoch.number >= self.position.rewound_at

    def may_lack(self, backup: About) -> bool:
        """Return whether a backup has a change that the store lacks, or may have lost in a rewind."""
        change, has_tree = backup.position.change, self.has_tree_of(backup)
        if change is None or change.is_same_entry(self.position.change) or self.may_adopt(backup):
            return False
        return has_tree is False or change.epoch.number < self.position.rewound_at

    def has_tree_of(self, backup: About) -> bool | None:
        """Return whether the store has gone through a backup's last change to the tree."""
        change = backup.position.change
        return change is None or change.is_same_entry(self.position.change) or self.contains(change)


class _Step(enum.Enum):
    """The relation of a new backup to the owner's line."""

    CONTINUES = enum.auto()
    SUCCEEDS = enum.auto()
    """It begins a line that takes over, and that inherits all of the owner's backups."""
    TAKES_OVER = enum.auto()
    """It continues the store's own line, which becomes the owner."""
    DIVERGES = enum.auto()


def place(new: About, copy: Copy, backups: Sequence[About], is_forced: bool = False) -> About:
    """
    Return the manifest of a new backup with its position, its claim and its line.

    :param is_forced: whether the store takes over in any case.
    """
    series = [each for each in backups if each.instance_id == new.instance_id]
    serial = 1 + max((max(each.sequence, each.claim.term, _serial(each)) for each in backups), default=0)
    rewind = copy.position.rewind
    is_rewound = bool(rewind) and all(each.position.rewind != rewind for each in series)
    claim = _claim(copy, backups, serial, is_forced, is_rewound)
    own, owner = _own_head(copy, series), newest_of_owner([each for each in series if each.line is not None])
    step = _Step.DIVERGES if claim is None else _step(copy, series, own, is_rewound)
    if is_forced and step is _Step.DIVERGES:
        step = _Step.TAKES_OVER

    previous = owner if step is _Step.CONTINUES else None if step is _Step.SUCCEEDS else own
    if previous is None or previous.line is None:
        inherits = _inherits(copy, series, owner if step is _Step.SUCCEEDS else None, is_rewound)
        line = Line(serial, serial, changed=serial, inherits=inherits)
    else:
        changed = previous.line.changed if _is_same_tree(copy.position, previous.position) else serial
        line = replace(previous.line, serial=serial, changed=changed)
    line = replace(line, is_diverged=step is _Step.DIVERGES)
    if is_forced or step in (_Step.SUCCEEDS, _Step.TAKES_OVER):
        line = replace(line, takeover=serial, is_forced=is_forced)
    position = copy.position.shortened(_RECORDED_EPOCHS)
    new = replace(new, position=position, claim=claim or Claim(0, copy.lineage.id), line=line)

    spared = _spared(new, copy, backups, previous or owner)
    if is_rewound and (before := newest_of_owner(series)) is not None and before.line is None:
        spared.add(before.at)
    others = (each for each in heads(backups) if not is_same_line(each, new) and copy.has_tree_of(each))
    passed = {each.position.change.checksum for each in others if each.position.change is not None}
    return replace(new, line=replace(line, spared=tuple(sorted(spared)), passed=tuple(sorted(passed))))


def _step(copy: Copy, series: Sequence[About], own: About | None, is_rewound: bool) -> _Step:
    """
    Decide whether a store has diverged from the newest backup, given that its installation is the owner.

    :param own: the head of the line that the store has followed.
    """
    if (newest := newest_of_owner(series)) is None:
        return _Step.CONTINUES if own is None else _Step.TAKES_OVER
    owner = newest_of_owner([each for each in series if each.line is not None])
    if owner is not None and owner.claim.installation != copy.lineage.id:
        return _Step.SUCCEEDS if own is None else _Step.TAKES_OVER
    if is_rewound:
        return _Step.DIVERGES if _had_lost_ownership(copy, series, newest) else _Step.SUCCEEDS
    if newest.line is not None:
        newest = _head_of(newest, series)
    if copy.continues(newest) is False or (own is not None and is_diverged(own)):
        return _Step.DIVERGES
    return _Step.CONTINUES


def _claim(copy: Copy, backups: Sequence[About], serial: int, is_forced: bool, is_rewound: bool) -> Claim | None:
    """Return the claim of the store's installation, or ``None`` if another installation owns the backups."""
    sender, valid = copy.lineage, [each.claim for each in backups if not is_diverged(each)]
    owner = max(valid, default=Claim())
    if owner.installation == sender.id:
        return claim_for(sender, owner.term, valid)
    claims = [each.claim for each in backups]
    is_new = sender.id not in installations_in(claims)
    if is_forced or not valid or (is_new and (is_rewound or not _has_further_changes(copy, backups, owner))):
        return claim_for(sender, serial, claims)
    return None


def _has_further_changes(copy: Copy, backups: Sequence[About], owner: Claim) -> bool:
    """Return whether a restored store's predecessor has backed up a change since the restore."""
    seen = copy.lineage.seen
    predecessors = {owner.installation, *copy.lineage.ancestors[-1:]}
    for head in heads(backups):
        change = head.position.change
        if head.claim.installation not in predecessors or change is None or change.at <= seen.at:
            continue
        if is_superseded(head, backups) or copy.has_tree_of(head):
            continue
        if all(each.has_change(change) is False for each in seen.positions):
            return True
    return False


def _own_head(copy: Copy, series: Sequence[About]) -> About | None:
    """Return the head of the line that the store has provably followed furthest."""
    of_installation = [each for each in series if each.claim.installation == copy.lineage.id]
    own = [
        each for each in heads(of_installation) if copy.may_adopt(each) and not is_superseded(each, of_installation)
    ]

    def progress(head: About) -> tuple[int, int, bool]:
        return head.position.end.epoch.number, head.position.end.epoch.end, not is_diverged(head)

    return max(own, key=progress, default=None)


def _had_lost_ownership(copy: Copy, series: Sequence[About], head: About) -> bool:
    """Return whether a store that has gone back in time was not the owner before that."""
    if (last := max(filter(copy.continues, series), key=_serial, default=None)) is None:
        return False
    return is_diverged(last) or (head.line is not None and head.line.is_forced and not is_same_line(last, head))


def _is_same_tree(one: Position, other: Position) -> bool:
    return other.change is None if one.change is None else one.change.is_same_entry(other.change)


def _inherits(
    copy: Copy, series: Sequence[About], succeeded: About | None, is_rewound: bool
) -> tuple[tuple[int, int], ...]:
    """Return :attr:`Line.inherits` for a new line."""
    present = {each.line.number for each in series if each.line is not None}
    inherited: dict[int, int] = {}
    for each in series:
        is_kept = each is succeeded and (is_rewound or copy.may_lack(each))
        if each.line is not None and (each is succeeded or copy.may_adopt(each)):
            for number, serial in (*each.line.inherits, (each.line.number, each.line.serial - is_kept)):
                inherited[number] = max(serial, inherited.get(number, 0))
    return tuple(sorted(item for item in inherited.items() if item[0] in present))


def _spared(new: About, copy: Copy, backups: Sequence[About], previous: About | None) -> set[int]:
    """Return :attr:`Line.spared`."""
    earlier = previous.line.spared if previous is not None and previous.line is not None else ()
    other_forms = [each for each in heads(backups) if each.instance_id != new.instance_id and not is_diverged(each)]
    # Two copies that send at the same moment both take the line for theirs.
    candidates = [*other_forms, *(each for each in backups if is_same_line(each, new) or each.line is None)]
    spared = {each.at for each in candidates if each.at in earlier or copy.may_lack(each)}
    spared.update(each.at for each in backups if each.at in earlier and _is_inherited(each, new))
    continued = [each for each in other_forms if copy.continues(each)]
    for each in other_forms:  # a conversion does not release what the earlier form has kept
        if any(each.instance_id == later.instance_id and _is_other_branch(each, later) for later in continued):
            spared.add(each.at)
    return spared


def is_diverged(backup: About) -> bool:
    """Return whether a store made a backup while it was not the owner."""
    return backup.line is not None and backup.line.is_diverged


def is_same_line(one: About, other: About) -> bool:
    """Return whether two backups are known to belong to one line."""
    return one.line is not None and other.line is not None and _line_of(one) == _line_of(other)


def _line_of(backup: About) -> tuple[str, str, int]:
    return backup.instance_id, backup.claim.installation, backup.line.number if backup.line else 0


def _serial(backup: About) -> int:
    return backup.line.serial if backup.line else 0


def _takeover(backup: About) -> int:
    """Return the serial number at which a backup's line, or its installation, last took over."""
    return max(backup.claim.term, backup.line.takeover if backup.line else 0)


def heads(backups: Sequence[About]) -> list[About]:
    """Return the newest backup of each line."""
    return list({_line_of(each): each for each in sorted(backups, key=_serial) if each.line is not None}.values())


def _head_of(backup: About, backups: Sequence[About]) -> About:
    """Return the head of a backup's line. It can have diverged even if no other line has followed in its series."""
    return max((each for each in backups if is_same_line(each, backup)), key=_serial)


def newest_of_owner(series: Sequence[About]) -> About | None:
    """Return the newest backup of a series that is not marked as diverged."""
    return next((each for each in reversed(series) if not is_diverged(each)), None)


def previous_of(new: About, series: Sequence[About]) -> About | None:
    """Return the backup whose calendar rules a new one continues: that of its line, or else the owner's."""
    own = (each for each in reversed(series) if is_same_line(each, new) or each.line is None)
    return next(own, None) or newest_of_owner(series)


def _is_inherited(backup: About, by: About) -> bool:
    if backup.line is None or by.line is None or backup.instance_id != by.instance_id:
        return False
    return backup.line.serial <= dict(by.line.inherits).get(backup.line.number, 0)


def _is_other_branch(head: About, own: About) -> bool:
    """Return whether a head is on another branch than a backup. Across series, it must have diverged."""
    is_comparable = is_diverged(head) or head.instance_id == own.instance_id
    return is_comparable and not is_same_line(head, own) and not _is_inherited(head, own)


def is_superseded(head: About, backups: Sequence[About]) -> bool:
    """Return whether a later line has begun from the head of a line."""
    return any(_is_inherited(head, each) for each in heads(backups))


def seen_in(backups: Sequence[About]) -> Seen:
    """Return what a restore records about the backups at its source."""
    positions = tuple(each.position for each in heads(backups) if each.position.epochs)
    newest = {each.instance_id: each for each in backups if not is_diverged(each)}.values()
    return Seen(positions, max((each.at for each in newest if not each.position.epochs), default=0))


def acting_as(series: Sequence[About], number: int | None) -> About:
    """
    Return the manifest by which a store prunes a series without making a backup.

    :param number: the line of its last backup there, if that is known.
    """
    head = newest_of_owner(series) or series[-1]
    own = next((each for each in (head, *heads(series)) if each.line and each.line.number == number), head)
    if own.line is None or head.line is None or is_same_line(own, head):
        return own
    return replace(own, line=replace(own.line, is_diverged=True))


def may_expire(own: About, other: About) -> bool:
    """Return whether the rules of a store apply to a backup. ``own`` is the store's newest manifest."""
    if is_diverged(own):
        return is_diverged(other) and is_same_line(own, other) and not _has_more(other, own)
    if own.line is None:
        return not is_diverged(other)
    if _has_more(other, own):
        return False
    if other.line is None or other.instance_id != own.instance_id:
        return not is_diverged(other)
    return is_same_line(own, other) or _is_inherited(other, own)


def _has_more(other: About, own: About) -> bool:
    """Return whether a backup is the last with changes that a line has lost, or has never had."""
    if own.line is None:
        return False
    if other.at in own.line.spared:
        return True
    is_unforeseen = is_same_line(own, other) or _serial(other) >= own.line.serial
    return is_unforeseen and own.position.has_change(other.position.change) is False


def rivals(own: About, backups: Sequence[About]) -> list[About]:
    """Return the heads of the lines that have diverged from a store's, or that have changes which it lacks."""
    ends = [each for each in heads(backups) if not is_same_line(each, own)]
    found = [each for each in ends if _is_other_branch(each, own) or _has_more(each, own)]
    spared = [each for each in backups if each not in ends and _has_more(each, own)]
    return [*found, *spared]


def second_writer(own: About, backups: Sequence[About]) -> About | None:
    """Return a recent backup of a diverged store, unless the owner has taken over by force since."""
    since = max(_serial(own) - _RECENT_BACKUPS - 1, _takeover(own))
    for each in reversed(rivals(own, backups)):
        # The backups of a node and of a cluster are compared only by their installations.
        is_known = each.claim.installation in (own.claim.installation, *own.claim.replaces)
        if is_diverged(each) and _serial(each) > since and (each.instance_id == own.instance_id or not is_known):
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
    if newest.line is None:  # an earlier release has made it, so nothing is known about it
        return Choice(newest, [each for each in heads(backups) if not is_superseded(each, backups)])
    newest = _head_of(newest, backups)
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
    return _serial(other) >= one.line.serial and bool(one.position.has_change(change))
