"""
Keeps the objects that the original server has uploaded while a trial was running.

A restore holds the objects that predate it. A trial takes over the bucket only at its promotion, so the hold must
reach that far. Otherwise the orphan sweep would delete what may be the only copy of those uploads.
"""

from callfs.jobs.maintenance.fsck_hold import extend_hold
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.records import RecordKind
from callfs.metadata.single_record import SingleRecord

_WAS_TRIAL = SingleRecord(RecordKind("job", bool), "bucket-trial", False)


async def hold_after_trial(store: IMetadataStore, at: int, is_trial: bool) -> None:
    """Record whether the node starts as a trial, and extend the hold at its first start after one."""
    if not is_trial and await _WAS_TRIAL.read(store):
        await extend_hold(store, at, before_at=at)
    await _WAS_TRIAL.change(store, at, lambda _: is_trial)
