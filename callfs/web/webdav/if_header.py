"""
Evaluation of the ``If`` header (RFC 4918, section 10.4).

The header contains lists of conditions on lock tokens and entity tags. It is true if all conditions in at least one
list are true.
"""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from callfs.errors import BadRequest

MAX_CONDITIONS = 100

# The possessive quantifier prevents catastrophic backtracking between adjacent whitespace patterns.
_WHITESPACE = r"[ \t]*+"
_TAG = r'(?:W/)?"[^"]*"'
# Windows omits the angle brackets around a lock token.
_CONDITION = re.compile(
    rf"{_WHITESPACE}(not\b)?{_WHITESPACE}(?:<([^<>\s]+)>|\[({_TAG})\]|([a-z]+:[^\s<>()]+))", re.IGNORECASE
)
_OPENING = re.compile(rf"{_WHITESPACE}(?:<([^<>\s]+)>)?{_WHITESPACE}\(")
_CLOSING = re.compile(rf"{_WHITESPACE}\){_WHITESPACE}")


@dataclass(frozen=True)
class Condition:
    """
    A condition on either a lock token or an entity tag.

    :param negated: whether the condition is preceded by ``Not``.
    :param token: the lock token, or empty if ``etag`` is set.
    :param etag: the entity tag, or empty if ``token`` is set.
    """

    negated: bool
    token: str = ""
    etag: str = ""


@dataclass(frozen=True)
class ConditionList:
    """
    A list of conditions that must all be true.

    :param resource: the URL that the conditions apply to, or empty for the request URL.
    """

    resource: str
    conditions: tuple[Condition, ...]


@dataclass(frozen=True)
class ResourceState:
    """The state of a resource: its entity tag, if any, and the tokens of its locks."""

    etag: str | None
    tokens: frozenset[str] = frozenset()


def parse(header: str) -> tuple[ConditionList, ...]:
    """
    Parse an ``If`` header.

    :raises BadRequest: the header is malformed. Ignoring it could allow a change that the client meant to prevent.
    """
    lists: list[ConditionList] = []
    resource, position = "", 0
    while position < len(header):
        opening = _OPENING.match(header, position)
        if opening is None or len(lists) == MAX_CONDITIONS:
            raise _malformed()
        resource = opening[1] or resource
        conditions, position = _conditions(header, opening.end())
        lists.append(ConditionList(resource, conditions))
    if not lists:
        raise _malformed()
    return tuple(lists)


def _conditions(header: str, position: int) -> tuple[tuple[Condition, ...], int]:
    """Parse one list, and return its conditions and end position."""
    conditions: list[Condition] = []
    while (match := _CONDITION.match(header, position)) is not None and len(conditions) < MAX_CONDITIONS:
        conditions.append(Condition(match[1] is not None, token=match[2] or match[4] or "", etag=match[3] or ""))
        position = match.end()
    closing = _CLOSING.match(header, position)
    if closing is None or not conditions:
        raise _malformed()
    return tuple(conditions), closing.end()


def _malformed() -> BadRequest:
    return BadRequest('the If header is malformed; the expected form is (<token> ["etag"])')


def holds(lists: Iterable[ConditionList], states: Mapping[str, ResourceState]) -> bool:
    """
    Return whether at least one list is true.

    :param states: the state of every resource mentioned, keyed by its URL as written in the header.
    """
    return any(
        all(_matches(condition, states[each.resource]) is not condition.negated for condition in each.conditions)
        for each in lists
    )


def _matches(condition: Condition, state: ResourceState) -> bool:
    if condition.token:
        return condition.token in state.tokens
    return state.etag is not None and condition.etag == state.etag
