"""The policies of directories: ``/v1/policy/{path}`` and ``/v1/policies``."""

from dataclasses import asdict
from typing import Annotated, Any, Literal

import msgspec
from klein import Klein
from msgspec import UNSET, Struct, UnsetType

from callfs.errors import BadRequest
from callfs.fs.buckets.lifecycle import Rule
from callfs.fs.buckets.summary import BucketPolicy
from callfs.fs.expiry import Affected, ExpiryView
from callfs.fs.filesystem import Filesystem
from callfs.fs.policies import EffectiveValue, PolicyView
from callfs.fs.policies import PolicyChange as Change
from callfs.metadata.history.policy import MAX_KEEP, HistoryPolicy
from callfs.metadata.storage.policy import MAX_S3_AFTER, MAX_SHARDS_FROM, MAX_SURVIVE, StoragePolicy
from callfs.model import Level, Principal
from callfs.paths import ROOT
from callfs.publishing import Publishers
from callfs.web.bodies import JsonBody
from callfs.web.messages import Request
from callfs.web.query import Parameter
from callfs.web.rest.files.cursors import CURSOR, next_cursor, position
from callfs.web.rest.usage import Limits, Quota, QuotaChange
from callfs.web.routing import Access, Operation, route
from callfs.web.schemas import Count, DateTime, documented
from callfs.web.semantics.dates import rfc3339

_DRY_RUN = Parameter("dry_run", "Change nothing, and estimate the space needed or the files that expire.", bool)
_EXPLICIT = "explicit"
_PARTS = ["storage", "history", "expire_after", "quota", "child_quota", "others_may_create"]
_Zones = Annotated[int, documented(minimum=0, maximum=MAX_SURVIVE)]


class _Storage(Struct, frozen=True):
    """
    :param survive: the number of zones that a file should be able to lose.
    :param min_survive: the tolerance at which a write is acknowledged.
    :param shards: an erasure profile such as 4+2, or none for whole copies.
    :param shards_from: the size in bytes from which files are coded.
    :param s3_after: the age in seconds at which content moves to S3, or 0 for never.
    """

    survive: _Zones | UnsetType | None = UNSET
    min_survive: _Zones | UnsetType | None = UNSET
    shards: Annotated[str, documented(pattern=r"^(none|[1-9][0-9]*\+[1-9][0-9]*)$")] | UnsetType | None = UNSET
    shards_from: Annotated[int, documented(minimum=0, maximum=MAX_SHARDS_FROM)] | UnsetType | None = UNSET
    s3_after: Annotated[int, documented(minimum=0, maximum=MAX_S3_AFTER)] | UnsetType | None = UNSET


class _History(Struct, frozen=True):
    """
    :param keep: how many seconds deleted entries are kept, at most limits.max_retention.
    :param overwrites: whether the old content of overwritten files is kept too.
    :param purgeable: whether a full disk, store or quota may also purge a person's history before it expires.
    :param firm: whether nobody can destroy content before keep has passed. Top-level directories only.
    """

    keep: Annotated[int, documented(minimum=0)] | UnsetType | None = UNSET
    overwrites: bool | UnsetType | None = UNSET
    purgeable: bool | UnsetType | None = UNSET
    firm: bool | UnsetType | None = UNSET


class _StorageChange(_Storage, frozen=True, forbid_unknown_fields=True):
    pass


class _HistoryChange(_History, frozen=True, forbid_unknown_fields=True):
    pass


class PolicyChange(JsonBody, frozen=True):
    """
    The changes to a policy. null unsets a field, and omitted fields are unchanged.

    :param child_quota: the limits of each subdirectory that does not set them itself.
    :param expire_after: the seconds after their last change at which files are deleted, or 0 for never.
    :param others_may_create: whether users without a grant may create entries. null inherits the value.
    :param may_publish: who may publish in a top-level directory. null leaves it to s3.managers_may_publish.
    :param sharing: explicit is the only rule, so this changes nothing. modes is refused.
    """

    max_bytes = 16 * 1024

    storage: _StorageChange = _StorageChange()
    quota: QuotaChange = {}
    child_quota: QuotaChange = {}
    history: _HistoryChange = _HistoryChange()
    expire_after: Annotated[int, documented(minimum=0, maximum=MAX_KEEP)] | UnsetType | None = UNSET
    others_may_create: bool | UnsetType | None = UNSET
    may_publish: Literal["administrators", "managers", "writers"] | UnsetType | None = UNSET
    sharing: Literal["modes", "explicit"] | UnsetType | None = UNSET


class _Value(Struct):
    """
    :param value: null if the field has no default.
    :param source: the directory that sets it, or null for the default.
    """

    value: int | str | bool | None
    source: str | None


class _EffectiveStorage(Struct):
    survive: _Value
    min_survive: _Value
    shards: _Value
    shards_from: _Value
    s3_after: _Value


class _EffectiveHistory(Struct):
    keep: _Value
    overwrites: _Value
    purgeable: _Value
    firm: _Value


class _EffectiveQuota(Limits):
    """:param source: the directory that it limits. That directory sets it, or gets it from a child quota."""

    source: str


class _Held(Struct):
    """
    :param keep: the earlier firm keep, which still applies.
    :param until: when the reduction takes effect.
    """

    keep: Count
    until: DateTime


class _Expiry(Struct):
    """
    :param value: the seconds after their last change at which files are deleted, or 0 for never.
    :param source: the directory that sets it, or null for the default.
    :param set_by: the user who set it, and with whose permissions files are deleted.
    :param is_stopped: whether that user is gone or no longer manages the directory, so that nothing expires.
    """

    value: Count
    source: str | None
    set_by: str | None
    set_at: DateTime | None
    is_stopped: bool


class _Expiring(Struct):
    """
    :param files: the number of existing files that will expire by the policy.
    :param is_complete: false if the count stopped after 50,000 entries.
    """

    files: Count
    is_complete: bool


class _LifecycleRule(Struct):
    """
    :param prefix: the start of the keys that the rule applies to.
    :param has_conditions: whether it also selects by tag or size.
    :param days: the age at which files expire. date is the alternative.
    :param noncurrent_days: how long noncurrent versions are kept.
    :param upload_days: the age at which multipart uploads are aborted.
    :param removes_markers: whether delete markers without versions are removed.
    """

    id: str
    prefix: str
    has_conditions: bool
    days: int | None
    date: DateTime | None
    noncurrent_days: int | None
    upload_days: int | None
    removes_markers: bool


class _Bucket(Struct):
    """
    :param source: the bucket.
    :param lifecycle: the enabled rules that affect the directory.
    :param lifecycle_user: the user whose permissions the rules have.
    :param lifecycle_stopped: whether that user or their key is no longer valid.
    """

    source: str
    versioning: Literal["off", "enabled", "suspended"]
    object_lock: bool
    lifecycle: list[_LifecycleRule]
    lifecycle_user: str | None
    lifecycle_stopped: bool


class _Effective(Struct):
    """
    :param quotas: the quotas of the directory and of the ancestors that you may read.
    :param held: a reduction of firm retention that is held back.
    :param s3: the versioning and lifecycle rules that were set through the S3 API, if any.
    :param may_publish: present if the bucket sets who may publish in it.
    """

    storage: _EffectiveStorage
    quotas: list[_EffectiveQuota]
    others_may_create: _Value
    history: _EffectiveHistory
    held: _Held | None
    expire_after: _Expiry
    s3: _Bucket | None
    sharing: _Value
    may_publish: _Value | UnsetType = UNSET


class PolicyEstimate(Struct):
    """
    :param files: the number of files in this page.
    :param disk_bytes: the space that they use on the nodes' disks.
    :param s3_bytes: the space that they use in S3.
    :param new_disk_bytes: the space on the disks after the change.
    :param new_s3_bytes: the space in S3 after the change.
    :param free_bytes: the free space on all disks, if known.
    :param next_cursor: present if more files follow.
    """

    files: Count
    disk_bytes: Count
    s3_bytes: Count
    new_disk_bytes: Count
    new_s3_bytes: Count
    free_bytes: int | None
    next_cursor: str | UnsetType = UNSET


class Policy(Struct):
    """
    The fields that the directory sets itself, and the values in effect.

    :param child_quota: the limits of each subdirectory that does not set them itself.
    :param warnings: the parts of the policy that the cluster is too small for, or that affect backups.
    :param history_warnings: the history fields that have no effect, and why.
    :param quota_warnings: says so if the directory's quota is below its usage, and what a child quota that this
        request sets will refuse and purge.
    :param estimate: present with dry_run, except for expire_after.
    :param expiring: present if the request has expire_after, and files then expire in the directory.
    :param sharing: always explicit.
    """

    path: str
    storage: _Storage
    quota: Quota
    child_quota: Quota
    history: _History
    effective: _Effective
    warnings: list[str]
    history_warnings: list[str]
    quota_warnings: list[str]
    sharing: str
    estimate: PolicyEstimate | UnsetType = UNSET
    expiring: _Expiring | UnsetType = UNSET


class _OwnPolicy(Struct):
    """:param sets: the parts of the policy that the directory sets itself."""

    path: str
    sets: list[Annotated[str, documented(enum=_PARTS)]]


class PolicyList(Struct):
    """
    The directories, sorted by path.

    :param next_cursor: present if a part of the tree has not been searched yet.
    """

    policies: list[_OwnPolicy]
    next_cursor: str | UnsetType = UNSET


class PolicyResource:
    """The routes that read and change a directory's policy."""

    router = Klein()

    def __init__(self, filesystem: Filesystem) -> None:
        self._filesystem = filesystem
        self._policies = filesystem.policies

    @route(router, "/v1/policies", access=Access.ADMIN, action="list policies", parameters=(CURSOR,))
    @Operation("listPolicies", "directories", errors=(400,))
    async def find(self, request: Request) -> PolicyList:
        """
        Find the directories that have their own policy.

        On Redis, or with over 2,000 of them, each request examines 2,000 entries of the tree. A page can then be
        empty although more follow.
        """
        found, after = await self._policies.find(position(request, ROOT, recursive=True))
        return PolicyList([_OwnPolicy(*each) for each in found.items()], next_cursor(ROOT, True, after))

    @route(router, "/v1/policy/{path}")
    @Operation("readPolicy", "directories", errors=(400, 403, 404))
    async def read(self, request: Request) -> Policy:
        """Read the policy of a directory."""
        await self._filesystem.session(request.principal).require_level(request.path, Level.READ)
        return await self._describe(request.path, await self._policies.read(request.principal, request.path), [])

    @route(router, "/v1/policy/{path}", methods=("PATCH",), parameters=(_DRY_RUN, CURSOR), headers={})
    @Operation("changePolicy", "directories", "The new policy.", errors=(403, 404, 409, 504, 507))
    async def change(self, request: Request, body: PolicyChange) -> Policy:
        """
        Change the policy of a directory.

        The history, except firm, expire_after and others_may_create require manage. If the parent has a child
        quota, quota requires manage on the parent. The rest is for administrators. Existing files follow a new
        storage policy in the background, and get the full period of a new expire_after.
        """
        path = request.path
        if not _DRY_RUN.of(request):
            if CURSOR.of(request) is not None:
                raise BadRequest("cursor applies only with dry_run=true")
            view = await self._apply(request.principal, path, body)
            policy = await self._describe(path, view, await self._child_quota_warnings(request, body, view))
            if body.expire_after is UNSET:
                return policy
            return _with_count(policy, await self._policies.count_expiring(request.principal, path))
        for name in ("others_may_create", "may_publish", "sharing"):
            if getattr(body, name) is not UNSET:
                raise BadRequest(f"{name} needs no space, and can't be part of a dry run")
        if body.expire_after is not UNSET:
            await self._filesystem.session(request.principal).require_level(path, Level.READ)
            view, affected = await self._policies.preview_expiry(request.principal, path, _parse(body))
            return _with_count(await self._describe(path, view, []), affected)
        after = position(request, path, recursive=True)
        view, estimate = await self._policies.preview(request.principal, path, _parse(body), after)
        page = asdict(estimate)
        page["next_cursor"] = next_cursor(path, True, page.pop("after"))
        warnings = await self._child_quota_warnings(request, body, view)
        return await self._describe(path, view, warnings, PolicyEstimate(**page))

    async def _child_quota_warnings(self, request: Request, body: PolicyChange, view: PolicyView) -> list[str]:
        """Return the warnings for a change that sets a child quota. A read has none, because they are costly."""
        if all(limit is None for limit in body.child_quota.values()):
            return []
        return await self._filesystem.usage.child_quota_warnings(request.principal, request.path, view.child_quota)

    async def _describe(
        self, path: str, view: PolicyView, warnings: list[str], estimate: PolicyEstimate | UnsetType = UNSET
    ) -> Policy:
        excess = await self._filesystem.usage.directory_quota_warnings(path, view.quotas.get(path, view.quota))
        return _describe(path, view, excess + warnings, await self._filesystem.buckets.policy(path), estimate)

    async def _apply(self, principal: Principal, path: str, body: PolicyChange) -> PolicyView:
        """Apply the fields that need the most permissions first, so that a refused request changes nothing."""
        change = _parse(body)
        if body.may_publish is not UNSET:
            if change != Change() or body.others_may_create is not UNSET:
                raise BadRequest("may_publish can't be combined with other fields")
            publishers = None if body.may_publish is None else Publishers(body.may_publish)
            await self._filesystem.publishing.set_publishers(principal, path, publishers)
        elif change != Change() or body.others_may_create is UNSET:
            await self._policies.change(principal, path, change)
        if body.others_may_create is not UNSET:
            await self._filesystem.grants.set_others_may_create(principal, path, body.others_may_create)
        return await self._policies.read(principal, path)


def _parse(body: PolicyChange) -> Change:
    storage, history = msgspec.to_builtins(body.storage), msgspec.to_builtins(body.history)
    if body.sharing == "modes":
        raise BadRequest(
            "the sharing policy modes no longer exists; make entries private with 'callfs put --private', "
            "'callfs chmod o-r' or X-CallFS-Readers: private"
        )
    return Change(
        storage=StoragePolicy(**storage),
        unset=_unset(storage),
        quota=body.quota,
        history=HistoryPolicy(**history),
        unset_history=_unset(history),
        child_quota=body.child_quota,
        expire_after=None if body.expire_after is UNSET else body.expire_after,
        unset_expiry=body.expire_after is None,
    )


def _unset(fields: dict[str, Any]) -> tuple[str, ...]:
    return tuple(name for name, value in fields.items() if value is None)


def _describe(
    path: str,
    view: PolicyView,
    excess: list[str],
    bucket: BucketPolicy | None,
    estimate: PolicyEstimate | UnsetType,
) -> Policy:
    held = view.history.held
    effective = _Effective(
        storage=_EffectiveStorage(**_values(view.effective)),
        quotas=[_EffectiveQuota(quota.bytes, quota.files, source) for source, quota in view.quotas.items()],
        others_may_create=_Value(**asdict(view.others_may_create)),
        history=_EffectiveHistory(**_values(view.history.effective)),
        held=held and _Held(held[0], rfc3339(held[1])),
        expire_after=_expiry(view.expiry),
        s3=None if bucket is None else _bucket(bucket),
        sharing=_Value(_EXPLICIT, None),
        may_publish=_Value(**asdict(view.may_publish)) if view.may_publish.source else UNSET,
    )
    storage, history = _Storage(**msgspec.to_builtins(view.own)), msgspec.convert(view.history.own, _History)
    quotas = Quota.of(view.quota), Quota.of(view.child_quota)
    return Policy(
        path,
        storage,
        *quotas,
        history,
        effective,
        view.warnings,
        view.history.warnings,
        excess,
        _EXPLICIT,
        estimate,
    )


def _expiry(view: ExpiryView | None) -> _Expiry:
    if view is None:
        return _Expiry(0, None, None, None, is_stopped=False)
    return _Expiry(view.after, view.source, view.user, rfc3339(view.since), view.is_stopped)


def _with_count(policy: Policy, affected: Affected | None) -> Policy:
    return policy if affected is None else msgspec.structs.replace(policy, expiring=_Expiring(**asdict(affected)))


def _bucket(found: BucketPolicy) -> _Bucket:
    versioning = found.versioning
    return _Bucket(
        source=found.bucket,
        versioning="off" if versioning is None else "suspended" if versioning.is_suspended else "enabled",
        object_lock=versioning is not None and versioning.has_lock,
        lifecycle=[_rule(rule) for rule in found.rules],
        lifecycle_user=found.rules_user,
        lifecycle_stopped=found.are_rules_stopped,
    )


def _rule(rule: Rule) -> _LifecycleRule:
    only = rule.filter
    return _LifecycleRule(
        id=rule.id,
        prefix=only.prefix or "",
        has_conditions=bool(only.tags) or (only.larger_than, only.smaller_than) != (None, None),
        days=rule.days,
        date=None if rule.date is None else rfc3339(rule.date),
        noncurrent_days=rule.noncurrent_days,
        upload_days=rule.upload_days,
        removes_markers=bool(rule.removes_markers),
    )


def _values(fields: dict[str, EffectiveValue]) -> dict[str, _Value]:
    return {name: _Value(**asdict(value)) for name, value in fields.items()}
