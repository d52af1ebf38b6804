"""
Exports a Redis store page by page, from a snapshot; see ``lua/snapshots.lua``.

Redis has no snapshots for readers, so while an export runs, commands save each key before they first change it.
The snapshot expires if the export pauses for five minutes, and the export then fails.
"""

import secrets
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial

from callfs.errors import CallFSError, MetadataUnavailable
from callfs.metadata.export_format import (
    CondemnedRecord,
    GarbageRecord,
    InodeRecord,
    InstanceRecord,
    LinkRecord,
    Record,
    TableRecord,
    batch_records,
    inline_data_blob_ids,
    with_contents,
)
from callfs.metadata.records import EXPORTED_RANGES
from callfs.metadata.redis.records import (
    decode_reply,
    garbage_from,
    inode_from,
    instance_from,
    link_from,
    packed_ids,
)

RunScript = Callable[..., Awaitable[bytes]]
"""A call to ``export.lua`` with the snapshot ID, record type, start position, page size and further arguments."""

_PAGE_SIZE = 500


async def export(run_script: RunScript, consume: Callable[[Sequence[Record]], None]) -> None:
    """
    Pass all records to ``consume``.

    :raises callfs.errors.MetadataUnavailable: the store was changed in a way that bypassed the snapshot.
    """
    in_snapshot = partial(run_script, secrets.token_hex(8))
    try:
        await _read_pages(in_snapshot, consume)
    except Exception:
        await _close_snapshot(in_snapshot)
        raise
    await _close_snapshot(in_snapshot)


async def _close_snapshot(run_script: RunScript) -> None:
    """Delete the snapshot. If that fails, it expires, and the next export deletes it."""
    with suppress(CallFSError):
        while decode_reply(await run_script("close"))[0]:
            pass


async def _read_pages(run_script: RunScript, consume: Callable[[Sequence[Record]], None]) -> None:
    changes_before: bytes | None = None

    async def page(*args: str | bytes | int) -> list[bytes]:
        nonlocal changes_before
        changes, *rest = decode_reply(await run_script(*args))
        if changes != (changes_before or changes):
            raise MetadataUnavailable(
                "the metadata changed during the export, and Redis could not keep a snapshot: check that the Redis "
                "user may write, and that the export is not paused for five minutes, then restart it"
            )
        changes_before = changes
        return rest

    await page("open", *(bound for bounds in EXPORTED_RANGES for bound in bounds))
    for record_type, record in _RECORDS:
        at, part, pending = b"", b"", [b""]
        while at or pending:
            part = part if at else pending.pop()
            at, deeper, *parts = await page(record_type, at, _PAGE_SIZE, part)
            pending += packed_ids(deeper)
            for records in batch_records(record(key, value) for key, value in _pairs(parts)):
                blob_ids = inline_data_blob_ids(records)
                _, _, *found = await page("contents", b"", 0, *blob_ids) if blob_ids else (b"", b"")
                contents = {blob_id.decode(): data for blob_id, data in _pairs(found)}
                consume(with_contents(records, contents))
    for start, end in EXPORTED_RANGES:
        at = start.encode()
        while at:
            at, _, *parts = await page("records", at, _PAGE_SIZE, end)
            for records in batch_records(TableRecord(key=key.decode(), value=data) for key, data in _pairs(parts)):
                consume(records)


def _pairs(parts: Sequence[bytes]) -> Iterator[tuple[bytes, bytes]]:
    return zip(parts[::2], parts[1::2], strict=True)


def _inode(member: bytes, record: bytes) -> Record:
    path, _, inode_id = member.partition(b"\0")
    return InodeRecord(inode=inode_from(inode_id, path.decode(), record))


def _link(token_hash: bytes, record: bytes) -> Record:
    return LinkRecord(link=link_from(token_hash, record))


def _garbage(number: bytes, record: bytes) -> Record:
    entry = garbage_from(number, record)
    return GarbageRecord(blob=entry.blob, not_before_at=entry.not_before_at)


def _condemned(blob_id: bytes, at: bytes) -> Record:
    return CondemnedRecord(blob_id=blob_id.decode(), condemned_at=int(at))


def _instance(instance_id: bytes, record: bytes) -> Record:
    return InstanceRecord(instance=instance_from(instance_id.decode(), record))


_RECORDS: tuple[tuple[str, Callable[[bytes, bytes], Record]], ...] = (
    ("inodes", _inode),
    ("links", _link),
    ("garbage", _garbage),
    ("removed", _garbage),
    ("condemned", _condemned),
    ("instances", _instance),
)
