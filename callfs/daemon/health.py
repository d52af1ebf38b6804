"""A running node's checks of itself for ``GET /v1/status``, and the requests for those of its peers."""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable, Iterator, Mapping
from typing import Any

import msgspec
from twisted.internet.defer import Deferred, DeferredLock

from callfs import __version__
from callfs.backends.peer.client import PeerClient
from callfs.backends.peer.responses import error_text, read_small
from callfs.config.loader import LoadedConfig
from callfs.config.schema import Config
from callfs.daemon.foreign_files import bucket_notice, data_directory_notice
from callfs.daemon.storage import LocalDisk, SharedBucket
from callfs.errors import PeerUnavailable
from callfs.fs.context import StorageContext
from callfs.fs.health.findings import Finding, Verdict, warning
from callfs.fs.health.inspector import LOCAL_SECONDS, Check, SelfReport, run_checks
from callfs.fs.health.machine import check_machine
from callfs.fs.health.store import check_checksums
from callfs.model import Instance, LocalPlacement, S3Placement
from callfs.runtime.deferreds import with_timeout
from callfs.runtime.http.errors import RequestFailed
from callfs.runtime.http.response_body import BodyFailed
from callfs.runtime.threads import ThreadRunner
from callfs.web.resources.internal.health import SELF_REPORT

Parts = Mapping[str, Mapping[str, Any]]


class NodeReports:
    """
    The implementation of :class:`callfs.fs.health.inspector.Reports`.

    :param jobs: threads that stay available while the disk is busy.
    :param readiness: the check behind ``/health/ready``.
    :ivar loaded: the configuration in effect. The service sets it at startup and after each reload.
    """

    def __init__(
        self,
        config: Config,
        context: StorageContext,
        disk: LocalDisk | None,
        bucket: SharedBucket | None,
        client: PeerClient,
        jobs: ThreadRunner,
        readiness: Callable[[], Awaitable[Parts]],
    ) -> None:
        self.loaded = LoadedConfig(config, {})
        self._context = context
        self._disk = disk
        self._bucket = bucket
        self._client = client
        self._jobs = jobs
        self._readiness = readiness
        self._machine_lock = DeferredLock()

    async def own(self, with_checks: bool) -> SelfReport:
        """Return the report of this node."""
        context = self._context
        found = await run_checks(list(self._checks()), LOCAL_SECONDS, context.clock) if with_checks else []
        if with_checks:
            found += context.alarms.active.values()
        return SelfReport(context.settings.instance_id, __version__, context.now(), found)

    def _checks(self) -> Iterator[tuple[str, Check]]:
        config, store = self.loaded.config, self._context.metadata
        yield "directories and certificates", self._check_machine()
        yield "metadata store and backends", self._check_components()
        # Counting takes seconds, and otherwise cannot find a problem.
        if config.integrity.strict and self._disk is not None:
            placement = LocalPlacement(config.instance_discovery.instance_id)
            yield "checksums", check_checksums(config, store, placement, self._disk.raw_backend.read_sidecar)
        if self._bucket is not None and self._bucket.gate.is_open:
            yield "foreign files in S3", self._check_bucket(self._bucket)
            if config.integrity.strict:
                yield "checksums", check_checksums(config, store, S3Placement(), self._bucket.bucket.read_sidecar)

    async def _check_machine(self) -> list[Finding]:
        """Run the blocking checks. The lock keeps a hung disk from occupying more than one thread."""
        async with self._machine_lock:
            return await self._jobs.run(_check_machine, self.loaded)

    async def _check_bucket(self, bucket: SharedBucket) -> list[Finding]:
        return _foreign_files(await bucket_notice(self.loaded, bucket))

    async def _check_components(self) -> list[Finding]:
        parts = await self._readiness()
        backends = parts["backends"]
        states = {
            f"metadata store ({parts['metadata']['type']})": parts["metadata"],
            "lock service": parts["locks"],
            "Raft member": parts.get("raft"),
            "data directory": backends.get("localfs"),
            "S3": backends.get("s3"),
        }
        return [_component(subject, state) for subject, state in states.items() if state is not None]

    async def of_peer(self, node: Instance, with_checks: bool, timeout_seconds: float) -> SelfReport:
        """Request the report of another node. A failure does not affect the routing of other requests."""
        base = self.loaded.config.instance_discovery.peer_endpoints.get(node.id, node.api_endpoint).rstrip("/")
        request = self._fetch(f"{base}{SELF_REPORT}?checks={str(with_checks).lower()}", timeout_seconds)
        report = await with_timeout(
            Deferred.fromCoroutine(request),
            timeout_seconds,
            self._context.clock,
            lambda: PeerUnavailable(f"it did not respond within {timeout_seconds:.0f} s"),
        )
        if report.instance_id != node.id:
            raise PeerUnavailable(f"a different node, {report.instance_id}, responded at {base}")
        return report

    async def _fetch(self, url: str, timeout_seconds: float) -> SelfReport:
        try:
            response = await self._client.request("GET", url, {})
            body = await read_small(response, self._context.clock, timeout_seconds)
            if response.code == 404:
                raise PeerUnavailable("it runs an older version, which cannot report its health")
            if response.code != 200:
                raise PeerUnavailable(f"it responded with status {response.code} {error_text(body)}".rstrip())
            return msgspec.json.decode(body, type=SelfReport)
        except RequestFailed as error:
            raise PeerUnavailable(f"it cannot be reached: {error.text}") from error
        except (BodyFailed, msgspec.MsgspecError) as error:
            raise PeerUnavailable(f"its response is unusable: {error}") from error


def _check_machine(loaded: LoadedConfig) -> list[Finding]:
    step = "correct the configuration, and restart the node"
    return [
        *([warning("configuration", text, step) for text in loaded.warnings] or [Finding("configuration")]),
        *check_machine(loaded.config, os.getpid()),
        *_foreign_files(data_directory_notice(loaded)),
    ]


def _foreign_files(notice: str | None) -> list[Finding]:
    return [] if notice is None else [warning("foreign files", notice, "import the files, or move them elsewhere")]


def _component(subject: str, state: Mapping[str, Any]) -> Finding:
    """Convert the state of a component in ``/health/ready``."""
    step = "check that it is running and reachable; the node's log has details"
    if not state["ok"]:
        return Finding(subject, state.get("message", "it is not ready"), step, Verdict.UNKNOWN)
    if "message" in state:
        return warning(subject, state["message"], "free up space, or check the kernel log for disk errors")
    return Finding(subject)
