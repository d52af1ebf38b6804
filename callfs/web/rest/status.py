"""The health of the cluster and its nodes, for administrators: ``/v1/status`` and ``/v1/nodes``."""

from collections.abc import Awaitable, Callable
from typing import Annotated, Any, Literal

from klein import Klein
from msgspec import UNSET, Meta, Struct, UnsetType

from callfs.jobs.notifications.delivery import Attempt
from callfs.storage.finding_codes import SUMMARIES, Code, Kind
from callfs.storage.findings import Assessment, Verdict
from callfs.web.messages import Request
from callfs.web.query import Parameter
from callfs.web.routing import Access, Operation, route
from callfs.web.schemas import DateTime
from callfs.web.semantics.dates import rfc3339

_VERDICTS = " ".join(f"{verdict}: {summary}" for verdict, summary in SUMMARIES.items())
_CODES = " ".join(f"{code}: {code.meaning}" for code in Code)
_CACHED = Parameter("cached", "Accept the node's latest assessment, which is up to 90 seconds old.", bool)


class Finding(Struct):
    """
    :param severity: ``unknown`` if the check could not be completed.
    :param subject: the thing that was checked, in words.
    :param subject_name: its ID, path or setting, or null if the kind suffices.
    :param node: the node that ran a check on itself, or null for the cluster.
    :param text: what was found. It is empty if the severity is ok. The wording can change, so match the code.
    :param next_step: what to do, if anything.
    :param alarm: its name in the metric callfs_alarm, if it has one.
    :param advisory: whether callfs doctor succeeds in spite of it.
    :param needs_action: whether it makes callfs status fail, and causes a notification.
    :param details: only if the subject_kind is acme. Its state is pending, valid or failed. After a
        failure, reason is listen, dns, connection, wrong_server, rate_limit, ca_unreachable or other. failed_at,
        expires_at and next_attempt_at are times or null. The last is null during an order. After a failure, error
        and remedy describe it without the retry.
    """

    severity: Literal["critical", "unknown", "warning", "info", "ok"]
    code: Annotated[Code, Meta(description=_CODES)]
    subject: str
    subject_kind: Kind
    subject_name: str | None
    node: str | None
    text: str
    next_step: str | None
    alarm: str | None
    advisory: bool
    needs_action: bool
    details: dict[str, str | None] | UnsetType = UNSET


class Status(Struct):
    """
    The verdict and the findings.

    :param summary: the verdict in words.
    :param backed_up: whether the verdict is no_redundancy, but a recent backup of the whole store is on another
        disk. The first sentence of the summary then gives its age.
    :param needs_action: whether callfs status exits with status 1.
    :param instance_id: the node that collected the findings.
    :param last_backup_at: the last verified backup of the whole store.
    :param findings: worst first.
    """

    verdict: Annotated[Verdict, Meta(description=_VERDICTS)]
    summary: str
    backed_up: bool
    needs_action: bool
    instance_id: str
    checked_at: DateTime
    last_backup_at: DateTime | None
    findings: list[Finding]


class Node(Struct):
    """
    :param state: ``checking`` while it compares its disk with the metadata after a start.
    :param zone: null if it has no disk.
    :param free_bytes: the space for uploads at its last heartbeat, if known.
    :param used_bytes: the used space on its disk at that time, if known.
    :param reclaimable_bytes: the space that an early purge of the history and of replaced content would free.
    :param url: the URL at which its peers reach it.
    :param last_seen_at: the time of its last heartbeat.
    :param version: null if it is down or too old to report it.
    :param role: null if it is not a Raft member.
    """

    instance_id: str
    state: Literal["up", "down", "draining", "checking"]
    zone: str | None
    free_bytes: int | None
    used_bytes: int | None
    reclaimable_bytes: int
    url: str
    last_seen_at: DateTime
    version: str | None
    role: Literal["leader", "follower", "learner"] | None


class _Nodes(Struct):
    """The nodes, sorted by ID."""

    nodes: list[Node]


class _Attempts(Struct):
    """The result for each configured URL."""

    attempts: list[Attempt]


class StatusResource:
    """The routes that report the health of the cluster and list its nodes."""

    router = Klein()

    def __init__(
        self,
        assess: Callable[[], Awaitable[Assessment]],
        recent: Callable[[], Awaitable[Assessment]],
        send_test: Callable[[], Awaitable[list[Attempt]]],
        acknowledge: Callable[[str], Awaitable[None]],
        probe_nodes: Callable[[], Awaitable[list[dict[str, Any]]]],
    ) -> None:
        self._assess = assess
        self._recent = recent
        self._acknowledge = acknowledge
        self._send_test = send_test
        self._probe_nodes = probe_nodes

    @route(router, "/v1/status", access=Access.ADMIN, action="read the status", parameters=(_CACHED,))
    @Operation("readStatus", "system")
    async def status(self, request: Request) -> Status:
        """
        Check whether the data is safe.

        Assesses the redundancy and runs the checks of callfs doctor on every node. This takes at most 20 seconds.
        The status is 200 whatever the verdict is.

        Each assessment makes a test write on every node, so poll with cached=true. During a metadata outage, only
        keys in the configuration are accepted, and only the responding node is checked. A backup that omits content
        in S3 prevents the backup alarm, but does not count for last_backup_at.
        """
        assess = self._recent if _CACHED.of(request) else self._assess
        fields = (await assess()).as_json()
        return Status(**fields | {"findings": [Finding(**each) for each in fields["findings"]]})

    @route(
        router, "/v1/status/test-notification", methods=("POST",), access=Access.ADMIN, action="test notifications"
    )
    @Operation("testNotification", "system")
    async def test_notification(self, request: Request) -> _Attempts:
        """
        Send a test notification, and call the heartbeat URL.

        The responding node tries each URL in its configuration. The status is 200 even if an attempt fails.
        """
        return _Attempts(await self._send_test())

    @route(
        router, "/v1/status/alarms/{alarm}", methods=("DELETE",), access=Access.ADMIN, action="acknowledge alarms"
    )
    @Operation(
        "acknowledgeAlarm",
        "system",
        "The alarm has ended.",
        errors=(404, 409, 504),
        captures={"alarm": "The name of the alarm."},
    )
    async def acknowledge(self, request: Request) -> None:
        """
        Acknowledge an alarm about a past event.

        This ends the alarm corruption, or one that ends in _purge or _refusal, until the next such event. For
        second_database, it also resumes the deletions from the bucket.
        """
        await self._acknowledge(request.captured["alarm"])

    @route(router, "/v1/nodes", access=Access.ADMIN, action="list nodes")
    @Operation("listNodes", "system")
    async def nodes(self, request: Request) -> _Nodes:
        """Probe and list the nodes."""
        found = await self._probe_nodes()
        return _Nodes([Node(**each | {"last_seen_at": rfc3339(each["last_seen_at"])}) for each in found])
