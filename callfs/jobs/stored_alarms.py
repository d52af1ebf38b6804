"""Alarms about the whole store. They are records, so every node reports them and they outlast a restart."""

import math
from contextlib import suppress
from typing import Any

import msgspec

from callfs.errors import CallFSError
from callfs.metadata.commands import WriteRecords
from callfs.metadata.records import RecordKind
from callfs.migrations.findings import decode_finding
from callfs.storage.context import StorageContext, microseconds
from callfs.storage.finding_codes import Code, Kind, about
from callfs.storage.findings import Finding, Verdict, time_text

BUCKET_CONTENT = "bucket_content"
CORRUPTION = "corruption"
CORRUPTION_SECONDS = 3 * 86_400
"""How long corruption is reported. Its repair takes seconds, but the disk that caused it needs attention."""
_REWRITE_SECONDS = 60


class _Raised(msgspec.Struct, frozen=True):
    finding: dict[str, Any]
    at: int


_ALARMS = RecordKind("job/alarm", _Raised)


async def store_alarm(context: StorageContext, name: str, finding: Finding | None) -> None:
    """Raise or update an alarm, or clear it if ``finding`` is ``None``."""
    old = await _ALARMS.read(context.metadata, name)
    if finding is not None:
        raised = _Raised(msgspec.to_builtins(msgspec.structs.replace(finding, alarm=name)), context.now())
        write = _ALARMS.create(name, raised) if old is None else old.replace(raised)
    elif old is not None:
        write = old.delete()
    else:
        return
    await context.metadata.apply(WriteRecords(at=context.now(), lock="alarm", writes=(write,)))


async def read_alarm(context: StorageContext, name: str, max_age_seconds: float = math.inf) -> list[Finding]:
    """Return an alarm if it is active, and was last raised within ``max_age_seconds``."""
    stored = await _ALARMS.read(context.metadata, name)
    if stored is None or abs(context.now() - stored.value.at) > max_age_seconds * microseconds(1):
        return []
    return [decode_finding(stored.value.finding)]


class CorruptionAlarm:
    """Raises the alarm for the corrupt copies and shards that one process finds, at most once a minute."""

    def __init__(self, context: StorageContext) -> None:
        self._context = context
        self._raised_seconds = -math.inf

    def report(self) -> None:
        """Raise the alarm in the background."""
        if (seconds := self._context.clock.seconds()) - self._raised_seconds >= _REWRITE_SECONDS:
            self._raised_seconds = seconds
            self._context.background.run(self._store())

    async def _store(self) -> None:
        context = self._context
        finding = Finding(
            Code.CORRUPTION,
            about(Kind.CORRUPTION),
            f"{context.settings.instance_id} read corrupt content at {time_text(context.now())}; this is reported "
            "for three days, even after a repair",
            "see the blob_checksum_mismatch and shard_damaged events in its log, and check the disks and memory; "
            "then run callfs status --acknowledge corruption",
            Verdict.NEEDS_ATTENTION,
            is_advisory=True,
        )
        # Another process has just raised it, or the store is unavailable and the damage will be found again.
        with suppress(CallFSError):
            await store_alarm(context, CORRUPTION, finding)
