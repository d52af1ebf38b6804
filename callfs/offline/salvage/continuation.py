"""Lets a salvaged store continue its line of backups; see :mod:`callfs.offline.lines`."""

import secrets
from collections.abc import Iterable, Iterator
from contextlib import suppress

import msgspec

from callfs.fs.changes.epochs import spans_of
from callfs.fs.changes.position import POSITION_KEY, Point, Position, as_record, continued, from_record
from callfs.metadata.export_format import Record, TableRecord
from callfs.offline.lineage import LINEAGE_KEY, Lineage, Seen, as_new_installation
from callfs.offline.salvage.remains import Remains

_UNKNOWN_END = 2**53


def continuing(records: Iterable[Record], remains: Remains) -> Iterator[Record]:
    """Yield the salvaged records, with the store's lineage and with a position that marks the salvage."""
    replaced = (LINEAGE_KEY, POSITION_KEY)
    yield from (each for each in records if not (isinstance(each, TableRecord) and each.key in replaced))
    yield from _lineage(remains)
    position, salvage_id = Position(), secrets.token_hex(8)
    with suppress(ValueError):  # the position only tells which line the store was on
        for _, data in remains.find("records", POSITION_KEY):
            position = from_record(data)
        position = continued(
            position, spans_of(((key, data) for key, data in remains.rows("epochs")), _UNKNOWN_END)
        )
    if position.epochs:
        last = position.epochs[-1]
        position = Position(position.epochs, salvage_id, Point(last, salvage_id), rewound_at=last.number + 1)
    yield as_record(msgspec.structs.replace(position, rewind=salvage_id))


def _lineage(remains: Remains) -> Iterable[Record]:
    """Return the record of the installation. If that may be lost, the store becomes a new installation."""
    with suppress(ValueError):
        for key, data in remains.find("records", LINEAGE_KEY):
            msgspec.msgpack.decode(data, type=Lineage)
            return [TableRecord(key=key, value=data)]
        if "records" not in remains.incomplete:
            return []
    return as_new_installation((), Seen())
