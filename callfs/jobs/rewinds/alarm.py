"""The reaction to a rewind: a hold on the blobs that the store has forgotten, and an alarm."""

import secrets
from collections.abc import Collection

from msgspec.structs import replace

from callfs.encryption.keys import Fingerprints
from callfs.fs.changes.position import note_rewind
from callfs.jobs.bucket.claim import check_second_database
from callfs.jobs.maintenance.fsck_hold import extend_hold
from callfs.jobs.rewinds.witness import Witness
from callfs.metadata.accounts import REVISION_NAME, REVISIONS
from callfs.metadata.commands import SetEncryption, WriteRecords
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.storage.encryption import encryption_of
from callfs.metadata.storage.layout import BUCKET
from callfs.metadata.timeline import Timeline, change_timeline, read_timeline
from callfs.paths import ROOT
from callfs.storage.finding_codes import Code, Kind, about
from callfs.storage.findings import Finding, Verdict, time_text

ALARM = "rewind"
SUBJECT = about(Kind.LOST_COMMITS)


async def record_rewind(store: IMetadataStore, at: int, witness: Witness | None = None) -> None:
    """
    Hold the existing blobs, make all processes drop their cached accounts, begin an epoch, and raise the alarm.

    Cached usage totals need nothing, because they are discarded when their cursor is not in the feed.

    :param witness: the witness that proves the rewind. Its times apply if this node's clock is behind.
    """
    began_at = (
        at if witness is None else max(at, witness.changed_at + 1, witness.counted_at + 1, witness.timeline + 1)
    )
    await extend_hold(store, at, before_at=began_at + 1)
    await store.apply(WriteRecords(at=at, lock=ALARM, writes=REVISIONS.put(REVISION_NAME, b"rewind %d" % at)))
    await note_rewind(store, at, secrets.token_bytes)
    # This comes last, because it supersedes the evidence.
    await change_timeline(
        store, at, lambda old: Timeline(max(began_at, old.began_at + 1, old.counted_at + 1), is_alarming=True)
    )


async def restore_keys(store: IMetadataStore, at: int, used: Fingerprints) -> int:
    """If the store has forgotten keys that were used, add them and enable the newest. Return its number, or 0."""
    recorded = encryption_of((await store.get_chain(ROOT))[0]).fingerprints
    if not (added := used.keys() - recorded.keys()):
        return 0
    keys = {**recorded, **used}
    for number in sorted({*added, max(keys)}):
        await store.apply(SetEncryption(at=at, key_number=number, fingerprint=keys[number]))
    return max(keys)


async def blob_locations(store: IMetadataStore, has_bucket: bool) -> list[str]:
    """Return the locations that can have unclaimed blobs."""
    disks = [each.id for each in await store.instances() if each.root_id is not None]
    return [*disks, BUCKET] if has_bucket else disks


async def check_rewind(store: IMetadataStore, has_bucket: bool = False) -> list[Finding]:
    """Return the alarm if it is active."""
    if not store.may_rewind or not (timeline := await read_timeline(store)).is_alarming:
        return []
    if has_bucket and await check_second_database(store):  # an adoption would take the other database's files
        text = "the database lacks acknowledged changes, as a copy does. Expiry and lifecycle rules are paused"
        lacking = Finding(Code.REWIND, SUBJECT, text, verdict=Verdict.UNAVAILABLE)
        return [lacking.as_planned("the alarm about the second database comes first")]
    text = (
        f"the database went back in time, as noticed at {time_text(timeline.began_at)}. Acknowledged changes are "
        "undone, so revoked keys, links and grants may work again. The blobs of lost files are kept, and "
        "expiry and lifecycle rules are paused"
    )
    if remaining := sorted(set(await blob_locations(store, has_bucket)) - set(timeline.adopted)):
        text += f". Not adopted yet: {', '.join(remaining).replace(BUCKET, 'the bucket')}"
    step = (
        "repeat recent revocations, restores, legal holds and changes to lifecycle rules and encryption. Then run "
        "callfs fsck --adopt-unclaimed to get the files back (stop the nodes that have a disk, and include them "
        "with --node), or callfs fsck --discard-unclaimed to give them up"
    )
    return [Finding(Code.REWIND, SUBJECT, text, step, Verdict.UNAVAILABLE, alarm=ALARM)]


async def note_adoption(
    store: IMetadataStore, at: int, timeline: Timeline, adopted: Collection[str], locations: Collection[str]
) -> list[str]:
    """
    Record the locations whose unclaimed blobs were adopted, and end the alarm once that is true of all.

    :param timeline: the timeline at the start of the adoption, which does not cover a later rewind.
    :return: the locations for which the alarm remains.
    """

    def change(old: Timeline) -> Timeline:
        if not old.is_alarming or old.began_at != timeline.began_at:
            return old
        done = {*old.adopted, *adopted}
        return replace(old, adopted=tuple(sorted(done)), is_alarming=not done.issuperset(locations))

    new = await change_timeline(store, at, change)
    return sorted(set(locations) - set(new.adopted)) if new.is_alarming else []


async def end_alarm(store: IMetadataStore, at: int) -> None:
    """End the alarm, if it is active."""
    await change_timeline(store, at, lambda old: replace(old, is_alarming=False))
