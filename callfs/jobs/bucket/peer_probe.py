"""
Checks that the nodes use one bucket, and not copies of it.

A copy has a valid marker, and one bucket can have several URLs, so comparing either proves nothing. Instead, a node
writes a random object and asks its peers whether they see it.
"""

from contextlib import suppress
from typing import Protocol

from twisted.application.service import Service

from callfs.errors import MetadataUnavailable, PeerUnavailable, S3Unusable
from callfs.jobs.bucket.reports import BucketReport, BucketReports
from callfs.jobs.services import new_job
from callfs.runtime.periodic_job import RunSkipped
from callfs.storage.context import StorageContext
from callfs.storage.finding_codes import Code, Kind, about
from callfs.storage.findings import Finding, Verdict

INTERVAL_SECONDS = 30.0
"""The time until the first repetition, which catches simultaneous starts, and between those during the alarm."""
_CALM_SECONDS = 3600.0
_ALARM = "s3_split"
_ADVICE = (
    "stop all nodes, give them the same bucket, copy the other one into it with rclone copy --metadata "
    "--ignore-existing, and start them"
)


class ProbedBucket(Protocol):
    """The bucket. The methods raise :class:`callfs.errors.PeerUnavailable`."""

    location: str

    async def write_probe(self, token: str) -> None:
        """Create a probe object."""

    async def delete_probe(self, token: str) -> None:
        """Delete a probe object."""


class PeerProbe(Service):
    """The check before a node uses the bucket, and the service that repeats it."""

    def __init__(self, context: StorageContext, bucket: ProbedBucket, reports: BucketReports) -> None:
        self._context = context
        self._bucket = bucket
        self._reports = reports
        self._due_seconds: float | None = None
        """When to repeat the check, or ``None`` until the bucket is verified."""
        self._job = new_job(context, "janitor", "bucket_probe", "janitor_failed", self._repeat, INTERVAL_SECONDS)

    def startService(self) -> None:
        """Start the job. Its first run waits for one interval."""
        Service.startService(self)
        self._job.start()

    def stopService(self) -> None:
        """Stop the job. A run is not awaited, because it may be waiting for the bucket or for a dead node."""
        Service.stopService(self)
        self._job.stop()

    async def verify(self) -> None:
        """
        Check that this node may join the serving ones.

        :raises callfs.errors.S3Unusable: all peers that can tell use another copy of the bucket.
        :raises callfs.errors.PeerUnavailable: S3 is unavailable.
        """
        answers = await self._probe()
        if answers and not any(each.sees_probe for each in answers):
            raise S3Unusable(
                f"{self._describe(answers[0])}. Correct this node's backend.s3_* settings, or {_ADVICE}"
            )
        self._due_seconds = self._context.clock.seconds()

    async def _repeat(self) -> None:
        context = self._context
        if self._due_seconds is None or context.clock.seconds() < self._due_seconds:
            raise RunSkipped
        try:
            others = [each for each in await self._probe() if not each.sees_probe]
        except MetadataUnavailable, PeerUnavailable:
            raise RunSkipped from None  # the store and the bucket report their own outages
        if others:
            text = self._describe(others[0])
            context.alarms.set(_ALARM, Finding(Code.S3_SPLIT, about(Kind.S3), text, _ADVICE, Verdict.UNAVAILABLE))
        else:
            context.alarms.set(_ALARM, None)
            self._due_seconds = context.clock.seconds() + _CALM_SECONDS

    async def _probe(self) -> list[BucketReport]:
        """Return the reports of the peers that certainly see a new object, or certainly do not."""
        if not (peers := await self._reports.peers()):
            return []
        token = self._context.token_bytes(16).hex()
        await self._bucket.write_probe(token)
        try:
            return [each for each in await self._reports.of_peers(token, peers) if each.sees_probe is not None]
        finally:
            with suppress(PeerUnavailable):
                await self._bucket.delete_probe(token)

    def _describe(self, other: BucketReport) -> str:
        return (
            f"this node's bucket ({self._bucket.location}) and that of node {other.instance_id} ({other.location}) "
            "are two copies, so neither node can read the other's uploads"
        )
