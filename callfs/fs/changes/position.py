"""
A store's *position*: the epochs through which it has come, and the end of its feed.

Two copies of a store share their epochs and entries up to the *fork*, and none after it. A store therefore
*contains* an earlier position if it has that position's epoch, and did not end the epoch before it.

An import starts a new feed and new epochs. The record ``recovery/position`` carries the earlier ones across it:
each export replaces that record with the store's present position. The numbers of the epochs in a position continue
across imports, so they can exceed those in cursors.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from callfs.errors import CallFSError
from callfs.fs.changes.epochs import Span, begin_epoch, read_spans
from callfs.fs.feed_entries import BATCH_ENTRIES, Cursor, cursor_of, latest_cursor
from callfs.metadata.export_format import TableRecord
from callfs.metadata.feed import CHANGES, Change, ChangeKind, name_of
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.records import RecordKind
from callfs.metadata.single_record import SingleRecord
from callfs.paths import is_hidden

MAX_EPOCHS = 1000
"""The number of epochs that a store looks back. Their record takes 30 KB."""


class Epoch(NamedTuple):
    """
    An epoch, as far as one copy of the store has followed it.

    :param number: its place among all epochs of the store, from 1.
    :param token: its random part.
    :param end: the last position of the feed that belongs to it.
    """

    number: int
    token: str
    end: int


class Point(msgspec.Struct, frozen=True, array_like=True):
    """
    An entry of the feed.

    :param epoch: its epoch, which ends with the entry.
    :param checksum: see :class:`Cursor`.
    :param at: the time of its change, or 0 if that does not matter.
    """

    epoch: Epoch
    checksum: str
    at: int = 0

    def is_same_entry(self, other: Point | None) -> bool:
        """Return whether both are one entry. Its epoch can appear to change after a rewind."""
        return other is not None and (other.epoch.end, other.checksum) == (self.epoch.end, self.checksum)


class Position(msgspec.Struct, frozen=True, omit_defaults=True):
    """
    The position of a store.

    :param epochs: its latest epochs, oldest first. Without any, the position is unknown.
    :param checksum: that of the feed's last entry.
    :param change: the entry since which the tree is as it is now, or ``None`` if that precedes all epochs. Changes
        to the history alone do not count, because even an unused store expires it.
    :param rewind: a random ID for the latest recorded rewind or salvage, or an empty string after a restore.
    :param rewound_at: the number of the first epoch after it, or 0.
    """

    epochs: tuple[Epoch, ...] = ()
    checksum: str = ""
    change: Point | None = None
    rewind: str = ""
    rewound_at: int = 0

    @property
    def end(self) -> Point:
        """The last entry. The position must be known."""
        return Point(self.epochs[-1], self.checksum)

    def contains(self, point: Point) -> bool | None:
        """Return whether the store has come through a point, or ``None`` if its epochs do not reach back to it."""
        if not self.epochs or point.epoch.number < self.epochs[0].number:
            return None
        wanted = point.epoch
        return any(each[:2] == wanted[:2] and wanted.end <= each.end for each in self.epochs)

    def has_change(self, change: Point | None) -> bool | None:
        """Return whether the tree has gone through a change, or ``None`` if that is unknown."""
        if change is None or change.is_same_entry(self.change):
            return True
        if not (is_contained := self.contains(change)):
            return is_contained
        # A virtual machine that is resumed twice stays in one epoch. Only its times can reveal that here.
        return True if self.change is not None and change.at <= self.change.at else None

    def is_behind(self, point: Point) -> bool:
        """Return whether a point could still be ahead, as it is for a replica that is catching up."""
        if not self.epochs:
            return True
        last = self.epochs[-1]
        return point.epoch.number > last.number or (point.epoch[:2] == last[:2] and point.epoch.end > last.end)

    def shortened(self, count: int) -> Position:
        """Return the position with only its last epochs."""
        return replace(self, epochs=self.epochs[-count:])


_CARRIED = SingleRecord(RecordKind("recovery", Position), "position", Position())
POSITION_KEY = _CARRIED.kind.prefix + _CARRIED.name


def as_record(position: Position) -> TableRecord:
    """Return the record that carries a position across an import."""
    return TableRecord(key=POSITION_KEY, value=msgspec.msgpack.encode(position))


def exported_record(position: Position) -> TableRecord | None:
    """Return the record that an export needs, if the position is known."""
    return as_record(position) if position.epochs else None


def from_record(data: bytes) -> Position:
    """Return the position in the value of a record."""
    return msgspec.msgpack.decode(data, type=Position)


async def note_rewind(store: IMetadataStore, at: int, token_bytes: Callable[[int], bytes]) -> None:
    """Record that the store is known to have lost changes, so that it is not taken for a second copy."""
    await begin_epoch(store, at, token_bytes, is_rewind=True)
    await begin_epoch(store, at, token_bytes)  # its position limits the epochs whose ends are no longer trusted
    rewind_id, last = token_bytes(8).hex(), await read_spans(store, 1, 0)

    def noted(old: Position) -> Position:
        return replace(old, rewind=rewind_id, rewound_at=continued(old, last).epochs[-1].number)

    await _CARRIED.change(store, at, noted)


async def read_position(store: IMetadataStore, earlier: Iterable[Position] = ()) -> Position:
    """
    Return the position of an open store. It is unknown if it cannot be read, which must not prevent an export.

    :param earlier: positions that the store may have had. They know the last change if the feed has been trimmed.
    """
    try:
        return await _read_position(store, earlier)
    except CallFSError, msgspec.DecodeError:
        return Position()


async def _read_position(store: IMetadataStore, earlier: Iterable[Position]) -> Position:
    carried = await _CARRIED.read(store)
    cursor = await latest_cursor(store)  # an epoch that is current afterward covers this cursor
    if not (spans := await read_spans(store, MAX_EPOCHS, cursor.position)):
        return carried
    position = replace(continued(carried, spans), checksum=cursor.checksum)
    own = position.epochs[-len(spans) :]

    def point_at(entry: Cursor, at: int) -> Point:
        begun = [epoch for epoch, span in zip(own, spans, strict=True) if span.start < entry.position]
        return Point((begun or own[:1])[-1]._replace(end=entry.position), entry.checksum, at)

    oldest = None
    for last in range(cursor.position, 0, -BATCH_ENTRIES):
        first = max(1, last - BATCH_ENTRIES + 1)
        page = await CHANGES.read_page(store, after=name_of(first - 1), limit=last - first + 1)
        for entry in reversed([each for each in page if int(each.name) <= last]):
            if entry.value.kind is ChangeKind.RESCAN:  # the import
                return position
            if _changes_tree(entry.value):
                return replace(position, change=point_at(cursor_of(entry), entry.value.at))
            oldest = entry
        if oldest is None or int(oldest.name) > first:
            break
    if oldest is None or int(oldest.name) == 1:
        return position
    for each in filter(lambda each: each.epochs, earlier):
        reaches_feed = each.end.epoch.number >= own[0].number and each.end.epoch.end >= int(oldest.name) - 1
        if reaches_feed and position.contains(each.end):
            return replace(position, change=each.change)
    return replace(position, change=point_at(cursor_of(oldest), oldest.value.at))


def continued(carried: Position, spans: Sequence[Span]) -> Position:
    """Return the position from before an import, with the epochs that have begun since."""
    base = carried.epochs[-1].number if carried.epochs else 0
    own = tuple(Epoch(base + each.number, each.token, each.end) for each in spans)
    is_contiguous = not own or own[0].number == base + 1
    return replace(carried, epochs=(*carried.epochs, *own) if is_contiguous else own).shortened(MAX_EPOCHS)


async def has_other_entry(store: IMetadataStore, point: Point) -> bool:
    """Return whether the feed has a different entry in the place of a point that is in one of its own epochs."""
    carried = await _CARRIED.read(store)
    if carried.epochs and point.epoch.number <= carried.epochs[-1].number:
        return False
    entry = await CHANGES.read(store, name_of(point.epoch.end))
    return entry is not None and cursor_of(entry).checksum != point.checksum


def _changes_tree(change: Change) -> bool:
    return any(each is not None and not is_hidden(each.path) for each in (change.before, change.after))
