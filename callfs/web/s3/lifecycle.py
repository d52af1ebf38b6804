"""The lifecycle configuration of buckets, and the header that tells when an object expires."""

import secrets
from collections.abc import Iterable, Sequence
from urllib.parse import quote

from msgspec.structs import replace

from callfs.fs.buckets.lifecycle import Filter, Rule, expiry_of
from callfs.metadata import user_attributes
from callfs.metadata.buckets.versioning import DAY
from callfs.model import Inode, Level
from callfs.web.messages import Response
from callfs.web.s3.content import read_xml
from callfs.web.s3.errors import S3Error, invalid_argument, not_implemented
from callfs.web.s3.keys import without_root
from callfs.web.s3.operations import BUCKET, Operations
from callfs.web.s3.request import S3Request
from callfs.web.s3.xml import Node, Xml, element, malformed, timestamp, xml_response
from callfs.web.semantics.dates import http_date, is_representable, parse_rfc3339

OPERATIONS = Operations()

MAX_RULES = 1000
_MAX_BODY_BYTES = 2 * 1024 * 1024
_MAX_ID_CHARACTERS = 255
_MAX_PREFIX_BYTES = 1024
_MAX_DAYS = 2**31 - 1
_MAX_NEWER_VERSIONS = 100
_MINIMUM = "x-amz-transition-default-minimum-object-size"
_MINIMUMS = ("all_storage_classes_128K", "varies_by_storage_class")
_CONDITIONS = ("Prefix", "Tag", "ObjectSizeGreaterThan", "ObjectSizeLessThan")
_ACTIONS = ("Expiration", "NoncurrentVersionExpiration", "AbortIncompleteMultipartUpload")
_TRANSITIONS = ("Transition", "NoncurrentVersionTransition")


@OPERATIONS.add("GetBucketLifecycleConfiguration", "GET", BUCKET, "lifecycle")
async def get_bucket_lifecycle(request: S3Request) -> Response:
    """Report the rules in the form in which they were set."""
    buckets = request.fs.buckets
    lifecycle = await buckets.lifecycles.get(await buckets.find(request.principal, request.bucket_path, Level.READ))
    if lifecycle is None:
        raise S3Error(
            "NoSuchLifecycleConfiguration", "the bucket has no lifecycle rules", BucketName=request.bucket
        )
    rules = map(_rule_element, lifecycle.rules)
    return xml_response("LifecycleConfiguration", *rules, headers={_MINIMUM: lifecycle.transition_minimum})


@OPERATIONS.add("PutBucketLifecycleConfiguration", "PUT", BUCKET, "lifecycle")
async def put_bucket_lifecycle(request: S3Request) -> Response:
    """Replace the rules."""
    bucket = await request.fs.buckets.find(request.principal, request.bucket_path, Level.MANAGE)
    if (minimum := request.headers.get(_MINIMUM, _MINIMUMS[0])) not in _MINIMUMS:
        raise invalid_argument(_MINIMUM, minimum, f"must be {' or '.join(_MINIMUMS)}")
    root = await read_xml(request, "LifecycleConfiguration", max_bytes=_MAX_BODY_BYTES, max_elements=50 * MAX_RULES)
    if not 0 < len(root.only("Rule").nodes) <= MAX_RULES:
        raise malformed(f"a configuration must have 1 to {MAX_RULES} rules")
    rules: dict[str, Rule] = {}
    for rule in map(_parse_rule, root.nodes):
        if rules.setdefault(rule.id, rule) is not rule:
            raise invalid_argument("ID", rule.id, "must be unique")
    if (stored := await request.fs.buckets.lifecycles.get(bucket)) is not None:
        _check_none_awakes(stored.rules, rules.values())
    await request.fs.buckets.lifecycles.put(request.principal, request.bucket_path, list(rules.values()), minimum)
    return Response(headers={_MINIMUM: minimum})


@OPERATIONS.add("DeleteBucketLifecycle", "DELETE", BUCKET, "lifecycle")
async def delete_bucket_lifecycle(request: S3Request) -> Response:
    """Remove all rules."""
    await request.fs.buckets.find(request.principal, request.bucket_path, Level.MANAGE)
    await request.fs.buckets.lifecycles.put(request.principal, request.bucket_path, ())
    return Response(status=204)


async def expiration_headers(request: S3Request, inode: Inode) -> dict[str, str]:
    """Return the header that tells when the current version of the request's object expires, if it does."""
    return expiration_under(await request.fs.buckets.lifecycles.recent_rules(request.bucket_path), request, inode)


def expiration_under(rules: Sequence[Rule], request: S3Request, inode: Inode) -> dict[str, str]:
    """Like :func:`expiration_headers`, given the bucket's rules."""
    if not rules or "versionId" in request.query:
        return {}
    expiry = expiry_of(rules, inode.path[len(request.bucket_path) + 1 :] + "/" * inode.is_directory, inode)
    if expiry is None or not is_representable(expiry[0]):
        return {}
    rule_id = quote(expiry[1].id, safe=" /")
    return {"x-amz-expiration": f'expiry-date="{http_date(expiry[0])}", rule-id="{rule_id}"'}


def _check_none_awakes(stored: Iterable[Rule], rules: Iterable[Rule]) -> None:
    """
    Refuse a rule that would start to delete only because it is sent again.

    A stored prefix that still has its slash matches no key. Clients send all rules in order to change one.
    """
    idle = {prefix for rule in stored if (prefix := rule.filter.prefix or "").startswith("/")}
    for rule in rules:
        if (prefix := rule.filter.slashes + (rule.filter.prefix or "")) in idle:
            raise invalid_argument(
                "Prefix", prefix, "has matched no key so far; remove its rule, or its slash to apply the rule"
            )


def _parse_rule(node: Node) -> Rule:
    node.only("ID", "Status", "Prefix", "Filter", *_ACTIONS, *_TRANSITIONS)
    rule_id, status, conditions = node.text("ID") or secrets.token_hex(16), node.text("Status"), _parse_filter(node)
    if len(rule_id) > _MAX_ID_CHARACTERS:
        raise invalid_argument("ID", rule_id, f"can have at most {_MAX_ID_CHARACTERS} characters")
    if status not in ("Enabled", "Disabled"):
        raise malformed("Status must be Enabled or Disabled")
    if any(node.children(name) for name in _TRANSITIONS):
        raise not_implemented("lifecycle transitions; use a storage policy to move old content")
    expiration, noncurrent, abort = map(node.child, _ACTIONS)
    if expiration is None and noncurrent is None and abort is None:
        raise S3Error("InvalidRequest", "a rule needs at least one action")
    days, date, removes_markers = (None, None, None) if expiration is None else _parse_expiration(expiration)
    noncurrent_days = newer = upload_days = None
    if noncurrent is not None:
        noncurrent.only("NoncurrentDays", "NewerNoncurrentVersions").required("NoncurrentDays")
        noncurrent_days = _positive(noncurrent, "NoncurrentDays")
        newer = _positive(noncurrent, "NewerNoncurrentVersions", _MAX_NEWER_VERSIONS)
    if abort is not None:
        abort.only("DaysAfterInitiation").required("DaysAfterInitiation")
        upload_days = _positive(abort, "DaysAfterInitiation")
    if newer is not None and conditions.form == "Prefix":
        raise S3Error("InvalidRequest", "a rule with NewerNoncurrentVersions needs a Filter")
    has_sizes = conditions.larger_than is not None or conditions.smaller_than is not None
    if (conditions.tags or has_sizes) and (removes_markers or abort is not None):
        raise S3Error(
            "InvalidRequest", "a rule for delete markers or multipart uploads cannot filter by tag or size"
        )
    return Rule(
        rule_id, conditions, status == "Enabled", days, date, removes_markers, noncurrent_days, newer, upload_days
    )


def _positive(node: Node, name: str, maximum: int = _MAX_DAYS) -> int | None:
    value = node.integer(name)
    if value is not None and not 0 < value <= maximum:
        raise invalid_argument(name, str(value), f"must be from 1 to {maximum}")
    return value


def _parse_expiration(node: Node) -> tuple[int | None, int | None, bool | None]:
    node.only("Days", "Date", "ExpiredObjectDeleteMarker")
    days, text, removes_markers = (
        _positive(node, "Days"),
        node.text("Date"),
        node.boolean("ExpiredObjectDeleteMarker"),
    )
    if not node.nodes or (days is not None) + (text is not None) + bool(removes_markers) > 1:
        raise malformed("Expiration needs one of Days, Date and ExpiredObjectDeleteMarker")
    date = None if text is None else parse_rfc3339(text.strip())
    if text is not None and date is None:
        raise malformed("Date must be in ISO 8601 format")
    if date is not None and date % DAY:
        raise invalid_argument("Date", text or "", "must be at midnight in UTC")
    return days, date, removes_markers


def _parse_filter(rule: Node) -> Filter:
    prefix, node = rule.text("Prefix"), rule.child("Filter")
    if prefix is not None and node is not None:
        raise malformed("a rule cannot have both a Filter and a Prefix")
    if node is None:
        return _with_prefix(Filter("Filter" if prefix is None else "Prefix"), prefix)
    if len(node.only("And", *_CONDITIONS).nodes) > 1:
        raise malformed("a Filter with several conditions needs And")
    node = (node.child("And") or node).only(*_CONDITIONS)
    pairs = [tag.only("Key", "Value") for tag in node.children("Tag")]
    tags = {
        user_attributes.normalize_tag(tag.required("Key").value): user_attributes.normalize_tag(
            tag.required("Value").value
        )
        for tag in pairs
    }
    if len(tags) < len(pairs):
        raise S3Error("InvalidRequest", "a filter has the same tag key twice")
    user_attributes.to_headers(tags, {})  # no object could match invalid tags
    larger, smaller = node.integer("ObjectSizeGreaterThan"), node.integer("ObjectSizeLessThan")
    if (larger is not None and larger < 0) or (smaller is not None and smaller <= (larger or 0)):
        raise S3Error(
            "InvalidRequest", "ObjectSizeGreaterThan must be at least 0, and less than ObjectSizeLessThan"
        )
    return _with_prefix(Filter(node.name, None, tags, larger, smaller), node.text("Prefix"))


def _with_prefix(conditions: Filter, prefix: str | None) -> Filter:
    """Return a filter with a prefix, which loses its leading slashes as keys do."""
    if prefix is None:
        return conditions
    if len(prefix.encode()) > _MAX_PREFIX_BYTES:
        raise S3Error("InvalidRequest", f"a prefix can have at most {_MAX_PREFIX_BYTES} bytes")
    if prefix and not prefix.strip("/"):
        raise invalid_argument("Prefix", prefix, "matches no key; use an empty prefix for all objects")
    stripped = without_root(prefix)
    return replace(conditions, prefix=stripped, slashes=prefix.removesuffix(stripped))


def _rule_element(rule: Rule) -> Xml:
    expiration = (
        element("Days", rule.days)
        + element("Date", None if rule.date is None else timestamp(rule.date))
        + element("ExpiredObjectDeleteMarker", rule.removes_markers)
    )
    noncurrent = element("NoncurrentDays", rule.noncurrent_days) + element(
        "NewerNoncurrentVersions", rule.newer_noncurrent
    )
    actions = (expiration, noncurrent, element("DaysAfterInitiation", rule.upload_days))
    return element(
        "Rule",
        element("ID", rule.id),
        _filter_element(rule.filter),
        element("Status", "Enabled" if rule.is_enabled else "Disabled"),
        *(element(name, Xml(action)) for name, action in zip(_ACTIONS, actions, strict=True) if action),
    )


def _filter_element(conditions: Filter) -> Xml:
    prefix = element("Prefix", conditions.prefix and conditions.slashes + conditions.prefix)
    if conditions.form == "Prefix":
        return prefix
    children = (
        prefix,
        *(element("Tag", element("Key", key), element("Value", value)) for key, value in conditions.tags.items()),
        element("ObjectSizeGreaterThan", conditions.larger_than),
        element("ObjectSizeLessThan", conditions.smaller_than),
    )
    return (
        element("Filter", element("And", *children)) if conditions.form == "And" else element("Filter", *children)
    )
