"""The policy of a POST form: the signed document that limits what the form's holder may upload."""

import base64
import json
import re
from collections.abc import Mapping
from dataclasses import dataclass

from callfs.web.s3.errors import S3Error
from callfs.web.semantics.dates import parse_rfc3339

UNCOVERED_FIELDS = frozenset(("policy", "x-amz-signature", "signature", "awsaccesskeyid"))
UNCOVERED_PREFIXES = ("x-ignore-", "x-amz-checksum-")
"""The fields that need no condition. The signer cannot know a checksum, and it can only make an upload fail."""

_MAX_SIZE = 1 << 63
_STRING_OR_LAST_COMMA = re.compile(r'("(?:[^"\\]|\\.)*+"?)|,(?=\s*+[\]}])', re.DOTALL)
_ESCAPES = {"\\$": "$", "\\v": "\\u000b"}


@dataclass(frozen=True)
class Condition:
    """
    A condition on a form field.

    :param operator: ``eq`` or ``starts-with``.
    :param field: the field's name in lower case.
    """

    operator: str
    field: str
    value: str

    def holds(self, value: str) -> bool:
        """Return whether a field's value meets the condition."""
        if self.operator == "eq":
            return value == self.value
        # Browsers use the last type of a list, so "image/png, text/html" must not pass for an image.
        values = [each.strip() for each in value.split(",")] if self.field == "content-type" else [value]
        return all(each.startswith(self.value) for each in values)


@dataclass(frozen=True)
class PostPolicy:
    """A parsed policy. The file's size must be from ``min_size`` to ``max_size``."""

    expires_at: int
    conditions: tuple[Condition, ...]
    min_size: int
    max_size: int

    def check(self, fields: Mapping[str, str], now: int) -> None:
        """Check that the policy has not expired, and that it allows all fields, which include ``bucket``."""
        if now >= self.expires_at:
            raise _denied("Policy expired.")
        for each in self.conditions:
            if not each.holds(fields.get(each.field, "")):
                raise _denied(
                    f"Policy Condition failed: {json.dumps([each.operator, f'${each.field}', each.value])}"
                )
        uncovered = fields.keys() - UNCOVERED_FIELDS - {each.field for each in self.conditions}
        if extra := sorted(name for name in uncovered if not name.startswith(UNCOVERED_PREFIXES)):
            raise _denied(f"Extra input fields: {', '.join(extra)}")


def parse_policy(encoded: str) -> PostPolicy:
    """Parse the ``policy`` field."""
    try:
        text = base64.b64decode("".join(encoded.split()), validate=True).decode()
        document = json.loads(_STRING_OR_LAST_COMMA.sub(_to_json, text))
    except ValueError, RecursionError:
        raise _invalid("it must be JSON in Base64") from None
    if not isinstance(document, dict) or document.keys() != {"expiration", "conditions"}:
        raise _invalid("it needs exactly the properties expiration and conditions")
    expiration, entries = document["expiration"], document["conditions"]
    expires_at = parse_rfc3339(expiration) if isinstance(expiration, str) else None
    if expires_at is None:
        raise _invalid("expiration must be a time like 2026-01-31T08:15:00Z")
    if not isinstance(entries, list) or not entries:
        raise _invalid("conditions must be a list that is not empty")
    conditions, min_size, max_size = [], 0, _MAX_SIZE
    for entry in entries:
        match entry:
            case [str(operator), low, high] if operator.lower() == "content-length-range":
                min_size, max_size = max(min_size, _size(low)), min(max_size, _size(high))
            case [str(operator), str(name), str(value)] if (
                operator.lower() in ("eq", "starts-with") and name[:1] == "$"
            ):
                conditions.append(Condition(operator.lower(), name[1:].lower(), value))
            case dict() if len(entry) == 1:
                ((name, value),) = entry.items()
                if type(value) not in (str, int):
                    raise _invalid("the value of a condition must be a string")
                conditions.append(Condition("eq", name.lower(), str(value)))
            case _:
                raise _invalid(
                    'a condition must be {"field": "value"}, ["eq", "$field", "value"], ["starts-with", "$field", '
                    '"prefix"] or ["content-length-range", minimum, maximum]'
                )
    return PostPolicy(expires_at, tuple(conditions), min_size, max_size)


def _to_json(token: re.Match[str]) -> str:
    """Rewrite what Amazon's policies allow beyond JSON: trailing commas, and two more escapes."""
    return re.sub(r"\\.", lambda escape: _ESCAPES.get(escape[0], escape[0]), token[1] or "")


def _size(value: object) -> int:
    if type(value) not in (str, int) or not re.fullmatch("[0-9]{1,19}", str(value)):
        raise _invalid("content-length-range needs two numbers that are not negative")
    return int(str(value))


def _invalid(problem: str) -> S3Error:
    return S3Error("InvalidPolicyDocument", f"Invalid Policy: {problem}")


def _denied(problem: str) -> S3Error:
    return S3Error("AccessDenied", f"Invalid according to Policy: {problem}")
