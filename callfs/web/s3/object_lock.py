"""Object lock: the configuration of buckets, and the retention periods and legal holds of versions."""

from collections.abc import Mapping

from msgspec import UNSET, UnsetType

from callfs.errors import PermissionDenied
from callfs.metadata.buckets.versioning import (
    DAY,
    DefaultRetention,
    Mode,
    ObjectLock,
    Period,
    lock_in,
    own_versioning,
    version_id_of,
)
from callfs.metadata.decisions.history.versions import check_has_lock
from callfs.metadata.history.policy import MAX_KEEP, SECOND
from callfs.metadata.system_attributes import RETENTION
from callfs.model import Inode, Level
from callfs.web.messages import Response
from callfs.web.s3.content import read_xml
from callfs.web.s3.errors import S3Error, invalid_argument
from callfs.web.s3.lookup import find_object
from callfs.web.s3.operations import BUCKET, OBJECT, Operations
from callfs.web.s3.request import S3Request
from callfs.web.s3.versioning import bypasses_governance
from callfs.web.s3.xml import Node, element, malformed, timestamp, xml_response
from callfs.web.semantics.dates import parse_rfc3339

OPERATIONS = Operations()

_MODE, _UNTIL, _HOLD = (f"x-amz-object-lock-{name}" for name in ("mode", "retain-until-date", "legal-hold"))
_MODES = {mode.value: mode for mode in Mode}
_HOLDS = {"ON": True, "OFF": False}


def check_may_enable_lock(request: S3Request) -> None:
    """Refuse CreateBucket with object lock before the bucket is created."""
    if not request.principal.is_admin and not request.services.settings.managers_may_lock:
        raise PermissionDenied("only administrators may enable object lock; see s3.managers_may_lock")
    if request.principal.level < Level.MANAGE:
        raise PermissionDenied(
            f"this key allows only {request.principal.level.label}, and object lock needs manage"
        )


async def enable_lock(request: S3Request) -> None:
    """Enable versioning and object lock for a bucket that was just created."""
    await _configure(request, None, is_suspended=False)


async def _configure(
    request: S3Request, default: DefaultRetention | None, is_suspended: bool | None = None
) -> None:
    await request.fs.buckets.versions.configure(
        request.principal,
        request.bucket_path,
        is_suspended=is_suspended,
        has_lock=True,
        default=default,
        managers_may_lock=request.services.settings.managers_may_lock,
    )


@OPERATIONS.add("GetObjectLockConfiguration", "GET", BUCKET, "object-lock")
async def get_object_lock_configuration(request: S3Request) -> Response:
    """Report that object lock is enabled, and the default retention."""
    versioning = own_versioning(await request.fs.buckets.find_usable(request.principal, request.bucket_path))
    if versioning is None or not versioning.has_lock:
        raise S3Error(
            "ObjectLockConfigurationNotFoundError", "the bucket has no object lock", BucketName=request.bucket
        )
    rule = None
    if (default := versioning.default) is not None:
        length = element("Days", default.days or None), element("Years", default.years or None)
        rule = element("DefaultRetention", element("Mode", default.mode.value), *length)
    return xml_response("ObjectLockConfiguration", element("ObjectLockEnabled", "Enabled"), element("Rule", rule))


@OPERATIONS.add("PutObjectLockConfiguration", "PUT", BUCKET, "object-lock")
async def put_object_lock_configuration(request: S3Request) -> Response:
    """Enable object lock, and set or remove the default retention."""
    await request.fs.buckets.find(request.principal, request.bucket_path, Level.MANAGE)
    root = (await read_xml(request, "ObjectLockConfiguration")).only("ObjectLockEnabled", "Rule")
    if root.text("ObjectLockEnabled") != "Enabled":
        raise malformed("ObjectLockEnabled must be Enabled")
    rule = root.child("Rule")
    default = (
        None if rule is None else _default(request, rule.only("DefaultRetention").required("DefaultRetention"))
    )
    await _configure(request, default)
    return Response()


def _default(request: S3Request, node: Node) -> DefaultRetention:
    mode, days, years = _mode_in(node.only("Mode", "Days", "Years")), node.integer("Days"), node.integer("Years")
    if (days is None) == (years is None):
        raise malformed("DefaultRetention needs either Days or Years")
    default, now = DefaultRetention(mode, days or 0, years or 0), request.services.now()
    is_plausible = 0 < default.days + 365 * default.years <= MAX_KEEP // 86_400
    if not is_plausible or default.starting(now).until > now + _max_length(request):
        raise S3Error("InvalidRetentionPeriod", f"the default retention must be positive, and {_limit(request)}")
    return default


def _mode_in(node: Node) -> Mode:
    if (mode := _MODES.get(node.text("Mode") or "")) is None:
        raise malformed("Mode must be GOVERNANCE or COMPLIANCE")
    return mode


def _max_length(request: S3Request) -> int:
    return int(request.services.settings.max_retention_seconds * SECOND)


def _limit(request: S3Request) -> str:
    return f"at most {_max_length(request) / DAY:g} days (limits.max_retention)"


def _period(request: S3Request, mode: Mode, name: str, text: str) -> Period:
    until, now = parse_rfc3339(text.strip()), request.services.now()
    if until is None:
        raise invalid_argument(name, text, "must be a date in ISO 8601 format")
    if not now < until <= now + _max_length(request):
        raise invalid_argument(name, text, f"must be in the future, by {_limit(request)}")
    # Responses have milliseconds, and sending such a date back must not shorten the period.
    return Period(mode, until - until % 1000)


async def lock_attributes(request: S3Request, path: str, headers: Mapping[str, str]) -> dict[str, str]:
    """Return the attributes to store for the ``x-amz-object-lock-*`` headers of a write. A lock needs ``write``."""
    mode, until, hold = headers.get(_MODE), headers.get(_UNTIL), headers.get(_HOLD)
    if mode is None and until is None and hold is None:
        return {}
    await _check_bucket(request)
    if (mode is None) != (until is None):
        raise invalid_argument(
            _UNTIL if until is None else _MODE, "", f"is missing; send both {_MODE} and {_UNTIL}"
        )
    if mode is not None and mode not in _MODES:
        raise invalid_argument(_MODE, mode, "must be GOVERNANCE or COMPLIANCE")
    if hold is not None and hold not in _HOLDS:
        raise invalid_argument(_HOLD, hold, "must be ON or OFF")
    period = None if mode is None or until is None else _period(request, _MODES[mode], _UNTIL, until)
    if period is not None or hold == "ON":
        await request.fs.buckets.check_missing(request.principal, path, Level.WRITE)
    return {RETENTION: ObjectLock(period, None if hold is None else _HOLDS[hold]).encode()}


async def _check_bucket(request: S3Request) -> None:
    check_has_lock(own_versioning(await request.fs.buckets.find_usable(request.principal, request.bucket_path)))


async def _find(request: S3Request) -> Inode:
    await _check_bucket(request)
    return await find_object(request)


def _not_set(subject: str) -> S3Error:
    return S3Error("NoSuchObjectLockConfiguration", f"this version has no {subject}")


@OPERATIONS.add("GetObjectRetention", "GET", OBJECT, "retention", parameters=["versionId"])
async def get_object_retention(request: S3Request) -> Response:
    """Report the retention period of a version."""
    if (period := lock_in((await _find(request)).headers).period) is None:
        raise _not_set("retention period")
    return xml_response(
        "Retention", element("Mode", period.mode.value), element("RetainUntilDate", timestamp(period.until))
    )


@OPERATIONS.add("PutObjectRetention", "PUT", OBJECT, "retention", parameters=["versionId"])
async def put_object_retention(request: S3Request) -> Response:
    """Set the retention period of a version. An empty document removes it."""
    inode, root = await _find(request), (await read_xml(request, "Retention")).only("Mode", "RetainUntilDate")
    period = None
    if root.nodes:
        period = _period(request, _mode_in(root), "RetainUntilDate", root.required("RetainUntilDate").value)
    return await _change(request, inode, period=period)


@OPERATIONS.add("GetObjectLegalHold", "GET", OBJECT, "legal-hold", parameters=["versionId"])
async def get_object_legal_hold(request: S3Request) -> Response:
    """Report the legal hold of a version."""
    if (hold := lock_in((await _find(request)).headers).legal_hold) is None:
        raise _not_set("legal hold status")
    return xml_response("LegalHold", element("Status", "ON" if hold else "OFF"))


@OPERATIONS.add("PutObjectLegalHold", "PUT", OBJECT, "legal-hold", parameters=["versionId"])
async def put_object_legal_hold(request: S3Request) -> Response:
    """Set or release the legal hold of a version."""
    inode, root = await _find(request), (await read_xml(request, "LegalHold")).only("Status")
    if (hold := _HOLDS.get(root.text("Status") or "")) is None:
        raise malformed("Status must be ON or OFF")
    return await _change(request, inode, legal_hold=hold)


async def _change(
    request: S3Request, inode: Inode, period: Period | UnsetType | None = UNSET, legal_hold: bool | None = None
) -> Response:
    if inode.is_directory:
        raise S3Error("InvalidRequest", "a key that ends with '/' is a directory, and cannot be locked")
    changed = await request.fs.buckets.versions.change(
        request.principal,
        inode.path,
        request.query.get("versionId"),
        period=period,
        legal_hold=legal_hold,
        bypass_governance=bypasses_governance(request),
    )
    return Response(headers={"x-amz-version-id": version_id_of(changed)})
