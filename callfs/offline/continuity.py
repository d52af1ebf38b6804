"""
The rule for local and off-site backups: a backup continues the previous one.

:func:`place` compares a store with its backups, and records the result in the new manifest. Everything that
:mod:`callfs.offline.lines` decides later, perhaps on a machine without the store, follows from those records.

It takes two steps. The claims tell whether the store's installation is the owner, which covers all nodes. The
positions then tell whether the store descends from the newest backup of its own series.
"""

import enum
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from msgspec.structs import replace

from callfs.fs.changes.position import Point, Position
from callfs.offline.claims import Claim, claim_for, installations_in
from callfs.offline.generation import About, Line
from callfs.offline.lineage import Lineage
from callfs.offline.lines import (
    head_of,
    heads,
    is_diverged,
    is_inherited,
    is_other_branch,
    is_same_line,
    is_superseded,
    newest_of_owner,
    serial_of,
)

_RECORDED_EPOCHS = 8
"""The number of epochs in a manifest. They let a restore compare lines without a store."""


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
    serial = 1 + max((max(each.sequence, each.claim.term, serial_of(each)) for each in backups), default=0)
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
        newest = head_of(newest, series)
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
        newest = newest_of_owner([each for each in backups if each.instance_id == head.instance_id])
        is_unknown = newest is not None and newest.line is None  # it may have continued any line
        if is_unknown or is_superseded(head, backups) or copy.has_tree_of(head):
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
    if (last := max(filter(copy.continues, series), key=serial_of, default=None)) is None:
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
    spared = {
        each.at for each in candidates if copy.may_lack(each) or (each.at in earlier and not copy.may_adopt(each))
    }
    spared.update(each.at for each in backups if each.at in earlier and is_inherited(each, new))
    continued = [each for each in other_forms if copy.continues(each)]
    for each in other_forms:  # a conversion does not release what the earlier form has kept
        if any(each.instance_id == later.instance_id and is_other_branch(each, later) for later in continued):
            spared.add(each.at)
    return spared
