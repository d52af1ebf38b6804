"""
Epochs: the periods of a store's history between the starts of its nodes and its detected rewinds.

A cursor's checksum reveals a store that went back in time only while the feed has the cursor's position. An epoch
reveals it after the feed was trimmed too. A store that went back either lacks the cursor's epoch, or has ended that
epoch before the cursor's position.

An epoch begins in two steps, because other nodes keep issuing cursors. Its record is created first, and the end of
the feed is read and stored afterward. A reader that finds an epoch still current *after* it has read a position
therefore never has a position beyond that epoch's end.

The records are ``job/epoch/<number>``. Each takes about 70 bytes, and none is ever deleted. Exports omit them.
An export has the last 1,000 epochs in its position instead; see :mod:`callfs.fs.changes.position`.
"""

import re
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import NamedTuple

import msgspec

from callfs.errors import BadRequest, Conflict, CursorExpired
from callfs.fs.feed_entries import Cursor, latest_cursor, read_after
from callfs.metadata.commands import WriteRecords
from callfs.metadata.feed import name_of
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.records import RecordKind, Row, SetRecord, prefix_range

_MAX_ATTEMPTS = 100
_MAX_INTERRUPTED = 20
"""The number of consecutive epochs without a position that a check looks past."""
_ID = re.compile(r"([1-9][0-9]{0,15})-[0-9a-f]{16}")


class _Epoch(msgspec.Struct, frozen=True, array_like=True):
    """
    :param id: the epoch's number and a random part.
    :param position: the position up to which this history contains the earlier epochs. It is ``None`` between the
        two steps, and stays so if the node fails there.
    :param last_rewind: the number of the latest epoch that began with a rewind, or 0.
    """

    id: str
    position: int | None
    last_rewind: int = 0


_EPOCHS = RecordKind("job/epoch", _Epoch)
EPOCH_KEYS = prefix_range(_EPOCHS.prefix)


class Span(NamedTuple):
    """
    The part of the feed that belongs to an epoch. If a limit was not recorded, the span is wider than the truth.

    :param token: the random part of the epoch's ID.
    :param start: the position before its first entry.
    """

    number: int
    token: str
    start: int
    end: int


async def begin_epoch(
    store: IMetadataStore, at: int, token_bytes: Callable[[int], bytes], is_rewind: bool = False
) -> None:
    """
    End the current epoch, and begin another.

    :param is_rewind: whether the store may have lost commits while it was in use. The feed may have grown again
        since, and nodes may have started, so the recorded end of no earlier epoch is trusted any more.
    """
    await complete_epoch(store, at, await create_epoch(store, at, token_bytes, is_rewind))


async def create_epoch(
    store: IMetadataStore, at: int, token_bytes: Callable[[int], bytes], is_rewind: bool = False
) -> SetRecord:
    """Take the first step of :func:`begin_epoch`, and return the write that it made."""
    for _ in range(_MAX_ATTEMPTS):
        last = await _EPOCHS.read_last(store)
        number = 1 if last is None else int(last.name) + 1
        epoch_id = f"{number}-{token_bytes(8).hex()}"
        if is_rewind:
            epoch = _Epoch(epoch_id, 0, number)
        elif last is None:
            epoch = _Epoch(epoch_id, 0)
        else:
            epoch = _Epoch(epoch_id, None, last.value.last_rewind)
        created = _EPOCHS.create(name_of(number), epoch)
        with suppress(Conflict):
            await store.apply(WriteRecords(at=at, lock="epoch", writes=(created,)))
            return created
    raise Conflict("other nodes keep beginning epochs; try again")


async def complete_epoch(store: IMetadataStore, at: int, created: SetRecord) -> None:
    """
    Take the second step of :func:`begin_epoch`.

    :raises Conflict: the record is not as it was created.
    """
    assert created.new is not None
    (stored,) = _EPOCHS.decode([(created.key, created.new)])
    if stored.value.position is None:
        completed = msgspec.structs.replace(stored.value, position=(await latest_cursor(store)).position)
        await store.apply(WriteRecords(at=at, lock="epoch", writes=(stored.replace(completed),)))


async def current_epoch(store: IMetadataStore) -> str | None:
    """Return the ID of the current epoch, or ``None`` if none has begun."""
    last = await _EPOCHS.read_last(store)
    return None if last is None else last.value.id


async def read_spans(store: IMetadataStore, count: int, feed_end: int) -> list[Span]:
    """Return the last epochs, oldest first."""
    return spans_of(reversed(await store.records(*EPOCH_KEYS, count, True)), feed_end)


def spans_of(rows: Iterable[Row], feed_end: int) -> list[Span]:
    """Return the spans for records of epochs that are in order."""
    spans, end = [], feed_end
    for each in reversed(_EPOCHS.decode(list(rows))):
        epoch, number = each.value, int(each.name)
        spans.append(Span(number, epoch.id.partition("-")[2], epoch.position or 0, end))
        if epoch.position is not None and epoch.last_rewind != number:
            end = epoch.position
    return spans[::-1]


async def check_epoch(store: IMetadataStore, epoch_id: str, cursor: Cursor) -> None:
    """
    Check that a cursor that was issued in an epoch belongs to this store's history.

    :raises BadRequest: the ID is malformed.
    :raises CursorExpired: it does not.
    """
    if (match := _ID.fullmatch(epoch_id)) is None:
        raise BadRequest("invalid cursor: use the cursor of an earlier response or change")
    epochs = await _EPOCHS.read_page(store, after=name_of(int(match[1]) - 1), limit=_MAX_INTERRUPTED + 2)
    if epochs and epochs[0].value.id == epoch_id:
        last = await _EPOCHS.read_last(store)
        if last is not None and last.value.last_rewind <= int(match[1]):
            end = next((each.value.position for each in epochs[1:] if each.value.position is not None), None)
            if end is None and len(epochs) <= _MAX_INTERRUPTED + 1:
                return
            if end is not None and cursor.position <= end:
                return
        if await _has_entry(store, cursor):
            return
    raise CursorExpired(
        "the server went back in time, or the cursor belongs to another server, so changes may be undone; start "
        "again without a cursor, and then list the directory"
    )


async def _has_entry(store: IMetadataStore, cursor: Cursor) -> bool:
    """Return whether the feed has a cursor's entry, which proves that a rewind did not reach back to it."""
    try:
        await read_after(store, cursor, limit=1)
    except CursorExpired:
        return False
    return True
