"""Parsing and formatting the bucket policies that CallFS supports: those that let everybody read."""

import json
import re
from typing import Any

from callfs.publishing import ESCAPE, PublicPolicy, escaped, literal_start
from callfs.web.s3.errors import S3Error

MAX_BYTES = 20 * 1024

_ARN = "arn:aws:s3:::"
_GET, _LIST, _LOCATION = "s3:GetObject", "s3:ListBucket", "s3:GetBucketLocation"
_ACTIONS = {name.lower(): name for name in (_GET, _LIST, _LOCATION)}
_ELEMENTS = ("Sid", "Effect", "Principal", "Action", "Resource", "Condition")
_NEGATIONS = ("NotPrincipal", "NotAction", "NotResource")
_WRITE = re.compile(r"\*|s3:(\*|put|delete|abort)", re.IGNORECASE)
_UNSTORABLE = re.compile("[\x00-\x1f\x7f\ud800-\udfff]")


def malformed_policy(reason: str) -> S3Error:
    """Return the error for a document that Amazon S3 would refuse too."""
    return S3Error("MalformedPolicy", f"the policy is not valid: {reason}")


def parse_policy(data: bytes, bucket: str) -> PublicPolicy:
    """Parse a policy. Raises ``MalformedPolicy``, or ``NotImplemented`` for the first unsupported statement."""
    try:
        text = data.decode("utf-8-sig")
        document = json.loads(text, object_pairs_hook=_object)
    except (ValueError, RecursionError) as error:
        raise malformed_policy(f"it must be JSON in UTF-8 ({str(error)[:120]})") from None
    if not isinstance(document, dict):
        raise malformed_policy("it must be a JSON object")
    if unknown := document.keys() - {"Version", "Id", "Statement"}:
        raise malformed_policy(f"{min(unknown)[:64]!r} is not an element of a policy")
    if document.get("Version", "2008-10-17") not in ("2008-10-17", "2012-10-17"):
        raise malformed_policy("Version must be 2012-10-17")
    statements = document.get("Statement")
    statements = [statements] if isinstance(statements, dict) else statements
    if not statements or not isinstance(statements, list):
        raise malformed_policy("it needs a Statement")
    parts = [_Statement(number, each, bucket).parse() for number, each in enumerate(statements, 1)]
    return PublicPolicy(
        downloads=tuple(dict.fromkeys(each for part in parts for each in part.downloads)),
        listings=tuple(dict.fromkeys(each for part in parts for each in part.listings)),
        shows_location=any(part.shows_location for part in parts),
        document=text,
    )


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    if len(found := dict(pairs)) < len(pairs):
        raise ValueError("an object has a name twice")
    return found


class _Statement:
    """A statement, which errors name by its number and its ``Sid``."""

    def __init__(self, number: int, elements: Any, bucket: str) -> None:
        if not isinstance(elements, dict):
            raise malformed_policy(f"statement {number} must be a JSON object")
        self._elements: dict[str, Any] = elements
        self._bucket = bucket
        self._name = f"statement {number}" + (f" ({str(sid)[:64]!r})" if (sid := elements.get("Sid")) else "")

    def parse(self) -> PublicPolicy:
        self._check_allows_everybody()
        actions, (names_bucket, patterns) = self._actions(), self._resources()
        is_listed, shows_location = names_bucket and _LIST in actions, names_bucket and _LOCATION in actions
        downloads = patterns if _GET in actions else ()
        if not (downloads or is_listed or shows_location):
            raise self._malformed("has no action that applies to its resources")
        if not self._elements.get("Condition"):
            return PublicPolicy(downloads, ("",) * is_listed, shows_location)
        return PublicPolicy(listings=self._prefixes(actions))

    def _check_allows_everybody(self) -> None:
        elements = self._elements
        if unknown := elements.keys() - {*_ELEMENTS, *_NEGATIONS}:
            raise self._malformed(f"has the unknown element {min(unknown)[:64]!r}")
        if elements.get("Effect") not in ("Allow", "Deny"):
            raise self._malformed("needs the Effect Allow or Deny")
        for name in _NEGATIONS:
            if name in elements:
                raise self._unsupported(f"has {name}", "name only what everybody may read")
        if elements["Effect"] == "Deny":
            raise self._unsupported("has the Effect Deny", "allow less, or hide an entry with 'callfs chmod o-r'")
        principal = elements.get("Principal")
        if principal != "*" and not (principal and isinstance(principal, dict)):
            raise self._malformed('needs a Principal, such as "*"')
        if principal not in ("*", {"AWS": "*"}, {"AWS": ["*"]}):
            raise self._unsupported('has a Principal other than "*"', "give users access with 'callfs grant'")

    def _actions(self) -> set[str]:
        found = self._strings("Action", self._elements.get("Action"))
        for action in found:
            if action != "*" and not action.lower().startswith("s3:"):
                raise self._malformed(f"has the invalid action {action[:64]!r}")
        for action in sorted(found, key=lambda each: not _WRITE.match(each)):
            if action.lower() not in _ACTIONS:
                advice = f"allow only {_GET}, {_LIST} and {_LOCATION}, and use presigned URLs for the rest"
                raise self._unsupported(f"allows {action[:64]} without credentials", advice)
        return {_ACTIONS[each.lower()] for each in found}

    def _resources(self) -> tuple[bool, tuple[str, ...]]:
        """Return whether the statement names the bucket itself, and its patterns of keys."""
        names_bucket, patterns, arn = False, [], _ARN + self._bucket
        for resource in self._strings("Resource", self._elements.get("Resource")):
            if resource.startswith(arn + "//"):
                raise self._malformed(f"has the resource {resource[:128]!r}, but keys lose their leading slashes")
            if resource.startswith(arn + "/"):
                patterns.append(self._pattern(resource[len(arn) + 1 :]))
            elif resource in (arn, arn + "*"):
                names_bucket = True
                patterns += ["*"] * (resource != arn)
            else:
                raise self._malformed(f"has the resource {resource[:128]!r}; use {arn} or {arn}/PATTERN")
        return names_bucket, tuple(patterns)

    def _prefixes(self, actions: set[str]) -> tuple[str, ...]:
        """Return the prefixes in the condition. A client that may list a prefix learns all keys that have it."""
        match self._elements["Condition"]:
            case {"StringEquals": {"s3:prefix": values, **keys}, **more} if not (keys or more):
                prefixes = self._strings("s3:prefix", values)
                patterns = [escaped(ESCAPE.sub(r"\1", self._pattern(each))) for each in prefixes]
            case {"StringLike": {"s3:prefix": values, **keys}, **more} if not (keys or more):
                patterns = [self._pattern(each).removesuffix("*") for each in self._strings("s3:prefix", values)]
            case dict():
                patterns = []
            case _:
                raise self._malformed("has a Condition that is not a JSON object")
        if not patterns or actions != {_LIST} or any(re.search("[*?]", ESCAPE.sub("", each)) for each in patterns):
            advice = f"use presigned URLs instead; a Condition can only limit {_LIST} to an s3:prefix"
            raise self._unsupported("has this Condition", advice)
        return tuple(map(literal_start, patterns))

    def _pattern(self, text: str) -> str:
        if "${" in ESCAPE.sub("", text):
            raise self._unsupported("has a policy variable", "give users access with 'callfs grant'")
        return text

    def _strings(self, name: str, value: Any) -> list[str]:
        found = [value] if isinstance(value, str) else value
        if not (found and isinstance(found, list) and all(isinstance(each, str) for each in found)):
            raise self._malformed(f"needs {name} as a string or a list of strings")
        if any(map(_UNSTORABLE.search, found)):
            raise self._malformed(f"has a control character in {name}")
        return found

    def _malformed(self, reason: str) -> S3Error:
        return malformed_policy(f"{self._name} {reason}")

    def _unsupported(self, reason: str, advice: str) -> S3Error:
        return S3Error("NotImplemented", f"{self._name} {reason}, which CallFS does not implement; {advice}")


def format_policy(policy: PublicPolicy, bucket: str) -> str:
    """Return the client's document if it is still accurate, and otherwise one in the form that ``mc`` writes."""
    try:
        parse_policy(policy.document.encode(), bucket)
    except S3Error:  # the policy includes grants, or the bucket was renamed
        pass
    else:
        return policy.document
    arn, statements = _ARN + bucket, []

    def allow(actions: list[str], resources: list[str], **more: object) -> None:
        if actions and resources:
            statements.append(
                {"Effect": "Allow", "Principal": {"AWS": ["*"]}, "Action": actions, "Resource": resources, **more}
            )

    allow([_LOCATION] * policy.shows_location + [_LIST] * ("" in policy.listings), [arn])
    if prefixes := [escaped(each) for each in policy.listings if each]:
        allow([_LIST], [arn], Condition={"StringEquals": {"s3:prefix": prefixes}})
    allow([_GET], [f"{arn}/{each}" for each in policy.downloads])
    return json.dumps({"Version": "2012-10-17", "Statement": statements})
