"""The content of a witness, and its comparison with the store."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

import msgspec

from callfs.encryption.keys import Fingerprints
from callfs.errors import CursorExpired
from callfs.fs.feed_entries import Cursor, cursor_of, is_trimmed, read_after
from callfs.metadata.feed import CHANGES
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.receipts import Receipt, Receipts
from callfs.metadata.timeline import read_timeline
from callfs.runtime.durable_files import replace_durably
from callfs.runtime.threads import JobRunner

FILE_NAME = "witness"


class Witness(msgspec.Struct, frozen=True, kw_only=True):
    """
    A state that the store has reached. It is stored as JSON.

    :param timeline: the time at which the store's timeline began.
    :param counter: the timeline's counter.
    :param token: the token of that counter's last step.
    :param cursor: the end of the feed, or ``None`` if it is empty.
    :param changed_at: the timestamp of the feed's last entry, or the time at which a node added evidence.
    :param counted_at: the time of the counter's last step.
    :param saw_rewind: whether a node knows of a rewind that it could not record in the store.
    :param receipts: the later commands of nodes that stopped while the store was unavailable.
    """

    store_id: str
    timeline: int
    counter: int
    token: str
    cursor: Cursor | None
    changed_at: int
    counted_at: int = 0
    saw_rewind: bool = False
    receipts: frozenset[Receipt] = frozenset()


class WitnessPlace(Protocol):
    """A place for one witness. The methods raise ``OSError`` or :class:`callfs.errors.PeerUnavailable`."""

    async def read_witness(self) -> bytes | None:
        """Return the encoded witness, or ``None`` if there is none."""

    async def write_witness(self, data: bytes) -> bool:
        """Replace the witness atomically and durably. Return false if another node has since the last read."""

    def fingerprints(self) -> Awaitable[Fingerprints]:
        """Return the keys that the blobs in this place may be encrypted with."""


@dataclass(frozen=True)
class WitnessFile:
    """The :class:`WitnessPlace` in a data directory."""

    directory: Path
    jobs: JobRunner
    read_fingerprints: Callable[[], Fingerprints]

    async def read_witness(self) -> bytes | None:
        try:
            return await self.jobs.run((self.directory / FILE_NAME).read_bytes)
        except FileNotFoundError:
            return None

    async def write_witness(self, data: bytes) -> bool:
        await self.jobs.run(replace_durably, self.directory / FILE_NAME, data)
        return True

    async def fingerprints(self) -> Fingerprints:
        return await self.jobs.run(self.read_fingerprints)


async def load_witness(place: WitnessPlace) -> Witness | None:
    """Return a stored witness. A damaged one proves nothing, and counts as missing."""
    try:
        return msgspec.json.decode(await place.read_witness() or b"", type=Witness)
    except msgspec.DecodeError, UnicodeDecodeError:
        return None


async def save_witness(place: WitnessPlace, witness: Witness) -> bool:
    """Replace the witness that was loaded last, and return whether it was still there."""
    return await place.write_witness(msgspec.json.encode(witness) + b"\n")


def initial_witness(store_id: str) -> Witness:
    """Return the state of a new store. It proves no rewind until a node adds evidence."""
    return Witness(store_id=store_id, timeline=0, counter=0, token="", cursor=None, changed_at=0)  # nosec B106


async def current_witness(store: IMetadataStore) -> Witness:
    """Return the store's present state."""
    timeline = await read_timeline(store)
    newest = await CHANGES.read_last(store)
    return Witness(
        store_id=store.store_id,
        timeline=timeline.began_at,
        counter=timeline.counter,
        token=timeline.tokens[0] if timeline.tokens else "",
        cursor=None if newest is None else cursor_of(newest),
        changed_at=0 if newest is None else newest.value.at,
        counted_at=timeline.counted_at,
    )


async def proves_rewind(store: IMetadataStore, receipts: Receipts, witness: Witness) -> bool:
    """Return whether the store has lost a witnessed state, and has not recorded that yet."""
    timeline = await read_timeline(store)
    if witness.store_id != store.store_id:
        return False
    if witness.timeline < timeline.began_at:
        # A node may have kept writing to the old primary after another had recorded the rewind.
        if witness.counted_at >= timeline.began_at:
            return True
        if witness.changed_at < timeline.began_at:
            return False
    elif witness.timeline > timeline.began_at or timeline.lacks(witness.counter, witness.token):
        return True
    if witness.saw_rewind or await receipts.proves_loss(witness.receipts):
        return True
    if witness.cursor is not None:
        try:
            await read_after(store, witness.cursor, limit=0)
        except CursorExpired:
            return not await is_trimmed(store, witness.cursor)
    return False
