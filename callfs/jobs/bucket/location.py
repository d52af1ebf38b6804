"""Records where each node last found the bucket, and reports content in a bucket that is not configured."""

import math
from collections.abc import Callable, Sequence
from contextlib import suppress

import msgspec
from msgspec.structs import replace

from callfs.errors import InsufficientStorage, MetadataUnavailable, OutcomeUnknown, ServiceUnavailable
from callfs.jobs.services import new_job
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.records import RecordKind
from callfs.metadata.single_record import SingleRecord
from callfs.metadata.storage.layout import BUCKET, INDEX_PREFIX, parse_groups
from callfs.model import S3Placement
from callfs.runtime.periodic_job import PeriodicService, RunSkipped
from callfs.storage.context import StorageContext
from callfs.storage.finding_codes import Code, Kind, about
from callfs.storage.findings import Finding, Verdict

PAGE_SIZE = 1000
_INTERVAL_SECONDS = 10.0
_CALM_SECONDS = 3600.0
_MAX_NODES = 32
_ALARM = "s3_unconfigured"
_SUBJECT = about(Kind.S3)


class Locations(msgspec.Struct, frozen=True):
    """
    The value of the record ``job/bucket-locations``.

    :param nodes: the location that each node last verified. The latest change is last.
    :param former: the location before a change, until an inventory has found all objects at the new one.
    :param changed_at: the time of that change.
    :param is_unused: whether a scan has found no content in the bucket since a node last verified one.
    """

    nodes: dict[str, str] = {}
    former: str = ""
    changed_at: int = 0
    is_unused: bool = False

    def last_of(self, node: str) -> str:
        """Return a node's location. Diskless nodes get new IDs, so a new node has the latest of any."""
        return self.nodes.get(node) or next(reversed(self.nodes.values()), "")


_LOCATIONS = SingleRecord(RecordKind("job", Locations), "bucket-locations", Locations())


async def record_location(context: StorageContext, location: str) -> None:
    """Record the bucket that this node has verified."""
    node = context.settings.instance_id

    def change(old: Locations) -> Locations:
        entries = [*(each for each in old.nodes.items() if each[0] != node), (node, location)]
        new = replace(old, nodes=dict(entries[-_MAX_NODES:]), is_unused=False)
        if old.last_of(node) in ("", location) or (node not in old.nodes and location in old.nodes.values()):
            return new
        return replace(new, former=old.last_of(node), changed_at=context.now())

    await _change(context, change)


async def note_complete(context: StorageContext, began_at: int) -> None:
    """Forget the former location, because an inventory that began at ``began_at`` has found all objects."""
    await _change(context, lambda old: replace(old, former="") if old.changed_at <= began_at else old)


async def _change(context: StorageContext, change: Callable[[Locations], Locations]) -> None:
    with suppress(InsufficientStorage, ServiceUnavailable):  # the store is full
        await _LOCATIONS.change(context.metadata, context.now(), change)


async def copy_advice(store: IMetadataStore) -> str:
    """Return the advice for missing objects if the bucket's location has changed, or an empty string."""
    if not (former := (await _LOCATIONS.read(store)).former):
        return ""
    return (
        f"copy the missing objects from the former bucket ({former}) with rclone copy --metadata --ignore-existing "
        "(only if that bucket is lost: run callfs repair --deep --remove-lost with your backups' directory, or "
        "with --no-backup)"
    )


async def with_copy_advice(store: IMetadataStore, findings: Sequence[Finding]) -> list[Finding]:
    """Return the findings. After a change of the bucket, those about missing content advise copying it."""
    codes = Code.FILES_LOST, Code.S3_OBJECTS_MISSING
    if not any(each.code in codes for each in findings) or not (advice := await copy_advice(store)):
        return list(findings)

    def advised(finding: Finding) -> Finding:
        text = f"{finding.text.partition(':')[0]}: the bucket's location has changed"
        step = f"{advice}, then run callfs repair and callfs redundancy scrub"
        return replace(finding, text=text, next_step=step, variant="moved")

    return [advised(each) if each.code in codes else each for each in findings]


async def configure_advice(store: IMetadataStore, node: str) -> str:
    """Return the advice for a node that has no bucket, although there is content in one."""
    last = (await _LOCATIONS.read(store)).last_of(node)
    bucket = f"the bucket ({last})" if last else "the bucket"
    return (
        f"configure {bucket} in backend.s3_*, and restart the node. To stop using it, run callfs policy recall / "
        "before you remove its settings"
    )


class UnconfiguredBucketWatch(PeriodicService):
    """
    The service of a node without a bucket, which looks for content that needs one.

    A single node does not index all its files, so this takes a scan of all blobs. The result of a long scan is
    stored, and is valid until a node verifies a bucket.
    """

    def __init__(self, context: StorageContext) -> None:
        super().__init__(
            new_job(context, "status", "bucket_use", "assessment_failed", self._run, _INTERVAL_SECONDS)
        )
        self._context = context
        self._due_seconds = -math.inf
        self._after = ""
        """The cursor of the scan. It stays in front of a blob in the bucket."""
        context.alarms.expect(_ALARM, _SUBJECT)

    async def _run(self) -> None:
        if self._context.clock.seconds() < self._due_seconds:
            raise RunSkipped
        try:
            await self._check()
        except MetadataUnavailable, OutcomeUnknown:
            raise RunSkipped from None  # the store logs its own outages

    async def _check(self) -> None:
        context = self._context
        if await self._is_in_index() or await self._is_in_scan():
            text = "some content is in S3, but no bucket is configured, so it can be neither read nor checked"
            step = await configure_advice(context.metadata, context.settings.instance_id)
            context.alarms.set(_ALARM, Finding(Code.S3_UNCONFIGURED, _SUBJECT, text, step, Verdict.UNAVAILABLE))
        else:
            context.alarms.set(_ALARM, None)
            self._due_seconds = context.clock.seconds() + _CALM_SECONDS

    async def _is_in_index(self) -> bool:
        groups = parse_groups(await self._context.metadata.record_groups(INDEX_PREFIX), ())
        return any(BUCKET in each.layout.intact for each in groups)

    async def _is_in_scan(self) -> bool:
        context = self._context
        if (known := await _LOCATIONS.read(context.metadata)).is_unused:
            return False
        while True:
            page = await context.metadata.list_blobs(self._after, PAGE_SIZE)
            if any(path and blob.placement == S3Placement() for blob, path in page):
                return True
            if len(page) < PAGE_SIZE:
                break
            self._after = page[-1][0].id
            if known.nodes:
                text = "the bucket is no longer configured, and the search for content in it has not finished"
                step = "check again later"
                context.alarms.set(_ALARM, Finding(Code.NOT_CHECKED, _SUBJECT, text, step, Verdict.UNKNOWN))
            if self.job.should_stop():
                raise RunSkipped
        if self._after:
            self._after = ""
            await _change(context, lambda old: replace(old, is_unused=True) if old == known else old)
        return False
