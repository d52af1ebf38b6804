"""Checks that read the metadata store: missing checksums, the history, firm retention and the registered nodes."""

import time
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass

from twisted.internet.interfaces import IReactorTime

from callfs.backends.sidecars import CHUNK_BYTES, parse_sidecar
from callfs.config.schema import Config
from callfs.fs.usage.reader import Accuracy, UsageReader
from callfs.ids import key_number
from callfs.jobs.health.coverage import BucketUse
from callfs.jobs.redundancy.status import Survey
from callfs.metadata.history.policy import is_purgeable, own_history, rule_of
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.storage.policy import own_policy
from callfs.metadata.storage.stored import S3
from callfs.metadata.storage.walks import TIERING
from callfs.model import FIRM_ID, HISTORY_ID, BlobRef, Instance, LocalPlacement, Placement, S3Placement
from callfs.paths import ROOT
from callfs.runtime.deferreds import Mutex
from callfs.runtime.quantities import count_text, size_text
from callfs.storage.cluster_state import ALIVE_SECONDS, read_root
from callfs.storage.context import MICROSECONDS, StorageContext
from callfs.storage.finding_codes import Code, Kind, Subject, about
from callfs.storage.findings import Finding, Verdict, time_text
from callfs.storage.placement.rules import LOCAL_BACKEND, S3_BACKEND

_CENSUS_SECONDS = 5
_HISTORY_SAMPLE = 10_000
_MAX_SKEW_SECONDS = 5.0

PAGE_SIZE = 1000

ReadSidecar = Callable[[str], Awaitable[bytes | None]]


@dataclass
class Census:
    """
    The result of :func:`count_without_sidecar`.

    :param count: the number of blobs without a usable sidecar.
    :param is_complete: whether all blobs were examined. If not, the count is a lower bound.
    """

    count: int = 0
    is_complete: bool = False


async def count_without_sidecar(
    store: IMetadataStore, placement: Placement, read_sidecar: ReadSidecar, has_time: Callable[[], bool]
) -> Census:
    """
    Count the whole copies in one location that need a sidecar and have none.

    :param has_time: returns false to end the count early.
    """
    census, after = Census(), ""
    instance_id = placement.instance_id if isinstance(placement, LocalPlacement) else None
    while page := await store.list_blobs(after, instance_id=instance_id):
        for blob, _ in page:
            if not has_time():
                return census
            if blob.placement == placement and blob.size > CHUNK_BYTES and not key_number(blob.id):
                checksums = parse_sidecar(await read_sidecar(blob.id), blob.size, blob.sha256)
                census.count += checksums is None and await _is_whole_copy(store, blob)
        after = page[-1][0].id
    census.is_complete = True
    return census


async def _is_whole_copy(store: IMetadataStore, blob: BlobRef) -> bool:
    """Return whether a blob is a copy of a file. Shards have checksums in the metadata store."""
    inode = await store.get_by_blob(blob.id)
    return inode is not None and inode.blob is not None and not inode.blob.shards


async def check_checksums(
    config: Config, store: IMetadataStore, placement: Placement, read: ReadSidecar
) -> list[Finding]:
    """Count the blobs in one location that have no checksums. They only delay their first read."""
    if not config.integrity.verify_reads:
        return []
    deadline = time.monotonic() + _CENSUS_SECONDS
    census = await count_without_sidecar(store, placement, read, lambda: time.monotonic() < deadline)
    is_local = isinstance(placement, LocalPlacement)
    count = str(census.count)
    if not census.is_complete:
        count += f" found in {_CENSUS_SECONDS} s, not all were examined"
    subject = about(Kind.LOCAL_CHECKSUMS if is_local else Kind.S3_CHECKSUMS, detail=count)
    return [Finding(Code.CHECKSUMS_MISSING, subject)] if census.count or not census.is_complete else []


async def describe_history(store: IMetadataStore, clock: IReactorTime, now: int, has_bucket: bool) -> list[Finding]:
    """Report the size of the history, and whether deleted files are kept. Neither is a problem."""
    found = []
    if await store.get_by_id(HISTORY_ID) is not None:
        reading = await UsageReader(may_write=False).read(store, clock, now, [HISTORY_ID, FIRM_ID])
        total, firm = reading.totals[HISTORY_ID] + reading.totals[FIRM_ID], reading.totals[FIRM_ID]
        size = f"{size_text(total.bytes)} in {count_text(total.files, 'file')}, {size_text(firm.bytes)} firm"
        if has_bucket:
            sizes = {each: reading.totals[each].bytes for each in (HISTORY_ID, FIRM_ID)}
            size += f", {await _describe_share_of_bucket(store, sizes)}"
        found.append(
            Finding(
                Code.HISTORY_SIZE,
                about(Kind.HISTORY),
                size if reading.accuracy is Accuracy.CURRENT else "being counted",
            )
        )
    root = await store.get_chain(ROOT)
    if not rule_of(root, now).keep:
        scope = ", except in directories with their own policy" if found else ""
        step = "to keep them, run callfs policy set / --keep 7d"
        found.append(
            Finding(Code.HISTORY_DISABLED, about(Kind.HISTORY), f"deleted files are not kept{scope}", step)
        )
    elif is_purgeable(root):
        text = "a full disk or quota purges everybody's history, except in directories with their own policy"
        step = "to refuse writes instead, run callfs policy set / --no-purgeable"
        found.append(Finding(Code.HISTORY_UNPROTECTED, about(Kind.HISTORY), text, step))
    return found


async def _describe_share_of_bucket(store: IMetadataStore, sizes: Mapping[str, int]) -> str:
    """
    Say how much of the bucket some directories take. No index has that, so large ones are extrapolated.

    :param sizes: the total size of the files in each directory, by its ID.
    """
    in_bucket, is_exact = 0, True
    for directory_id, size in sizes.items():
        entries = await store.walk_below(directory_id, "", _HISTORY_SAMPLE) if size else ()
        blobs = [each.blob for each in entries if each.blob is not None]
        found = sum(each.size for blob in blobs for each in blob.stored_blobs() if each.placement == S3Placement())
        if len(entries) == _HISTORY_SAMPLE:
            found, is_exact = found * size // max(1, sum(blob.size for blob in blobs)), False
        in_bucket += found
    return f"{'' if is_exact else 'about '}{size_text(in_bucket)} in S3"


async def read_bucket_use(context: StorageContext, survey: Survey) -> BucketUse:
    """Find out whether content is, or will be, only in S3."""
    if S3_BACKEND not in context.backends:
        return BucketUse(is_configured=False, has_only_copies=False)
    settings = context.settings
    has_only_copies = any(each.goal.form == S3 and each.goal.replica != LOCAL_BACKEND for each in survey.groups)
    if not has_only_copies and settings.replica_backend != LOCAL_BACKEND:
        has_only_copies = settings.default_backend == S3_BACKEND or await _has_tiering(context.metadata)
    return BucketUse(is_configured=True, has_only_copies=has_only_copies)


async def _has_tiering(store: IMetadataStore) -> bool:
    for walk in await TIERING.read_page(store):
        # The record outlasts its policy until the next walk.
        if (directory := await store.get_by_id(walk.name)) is not None and own_policy(directory).s3_after:
            return True
    return False


def node_subject(node: Instance) -> Subject:
    """Return the subject of the findings about a registered node."""
    return about(Kind.NODE, node.id, node.api_endpoint)


def check_heartbeat(node: Instance, now: int) -> Finding | None:
    """Return a finding if a node has stopped sending heartbeats."""
    silent_seconds = now // MICROSECONDS - node.last_seen_at // MICROSECONDS
    return unreachable(node, f"last seen {silent_seconds} s ago") if silent_seconds > ALIVE_SECONDS else None


def unreachable(node: Instance, text: str) -> Finding:
    """Return the finding for a node that could not be checked."""
    step = (
        "start it, and upgrade it if the other nodes were upgraded. If it is permanently gone, run "
        f"callfs node drain {node.id} --forget; with Raft, run callfs cluster remove first"
    )
    variant = ""
    if node.root_id is None:
        variant = "diskless"
        step = (
            "start it, or wait: a stopped node without a disk is forgotten within three minutes; with Raft, run "
            f"callfs cluster remove and callfs node forget {node.id} instead"
        )
    return Finding(Code.NODE_UNREACHABLE, node_subject(node), text, step, Verdict.UNKNOWN, variant=variant)


def rejects_secret(node: Instance, text: str) -> Finding:
    """Return the finding for a node that has responded with status 401."""
    step = "set auth.internal_proxy_secret to the same value on all nodes, and restart those that you change"
    return Finding(Code.NODE_REJECTS_SECRET, node_subject(node), text, step, Verdict.UNKNOWN)


def check_clock(node: Instance, skew_seconds: float) -> Finding:
    """Check the difference between the clock of a node that has responded and the local clock."""
    if abs(skew_seconds) <= _MAX_SKEW_SECONDS:
        return Finding(Code.OK, node_subject(node))
    text = f"its clock differs from the local clock by {abs(skew_seconds):.0f} s"
    step = "synchronize both with chrony"
    return Finding(Code.CLOCK_SKEW, node_subject(node), text, step, Verdict.NEEDS_ATTENTION, alarm="clock_skew")


def check_responding(node: Instance, skew_seconds: float, now: int) -> Finding:
    """Check the clock and the heartbeat of a node that has responded."""
    clock = check_clock(node, skew_seconds)
    # A slow clock makes heartbeats look old, so it is the better explanation.
    if clock.is_problem or check_heartbeat(node, now) is None:
        return clock
    step = "check that the metadata store is available, and that its disk is neither full nor read-only"
    return Finding(
        Code.NODE_NO_HEARTBEAT,
        node_subject(node),
        "it is running, but cannot record its heartbeat",
        step,
        Verdict.UNKNOWN,
    )


class RetentionWatch:
    """
    A scan of the top-level directories, which are the only ones that can be firm.

    Each check reads the next page of the root and the earlier matches, because the root may hold millions of files.
    """

    def __init__(self, context: StorageContext) -> None:
        self._context = context
        self._lock = Mutex()
        self._after = ""
        self._matches: set[str] = set()
        self._has_seen_all = False

    async def check(self) -> list[Finding]:
        """Return an alarm for each pending reduction."""
        metadata, now, found = self._context.metadata, self._context.now(), {}
        root = await read_root(self._context)
        async with self._lock:
            page = await metadata.list_children(root.id, self._after, PAGE_SIZE)
            for inode in filter(None, [*page, *[await metadata.get_by_id(each) for each in self._matches]]):
                policy = own_history(inode)
                if (later := policy.firm_keep(policy.held_until)) < policy.firm_keep(now):
                    found[inode.id] = Finding(
                        Code.RETENTION_REDUCED,
                        about(Kind.FIRM_DIRECTORY, inode.path),
                        f"it {'becomes shorter' if later else 'ends'} at {time_text(policy.held_until)}",
                        "if this is not intended, restore the policy and rotate the administrators' keys",
                        Verdict.NEEDS_ATTENTION,
                        alarm="firm_retention",
                        is_advisory=True,
                    )
            self._matches = set(found)
            self._after = page[-1].path[1:] if len(page) == PAGE_SIZE else ""
            self._has_seen_all |= not self._after
        if self._has_seen_all:
            return list(found.values())
        text = "the root is still being examined"
        return [*found.values(), Finding(Code.RETENTION_SCAN_PENDING, about(Kind.FIRM_RETENTION), text)]
