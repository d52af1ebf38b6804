"""
The history policy of a directory. Each field comes from the nearest ancestor that sets it. The root sets all.

A top-level directory with ``firm`` is *protected*. Its ``keep`` then applies to everything below it, and to
overwrites. No directory above it can be moved or removed, so the protection cannot be bypassed.
"""

from collections.abc import Collection, Iterable, Sequence
from functools import lru_cache
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from callfs import paths
from callfs.errors import BadRequest
from callfs.metadata.system_attributes import HISTORY_POLICY, KEPT_SINCE, with_attribute
from callfs.model import Inode

FIELDS = ("keep", "overwrites", "purgeable", "firm")
"""The fields that a request can set."""
DEFAULT_KEEP = 7 * 86_400
MAX_KEEP = 100 * 366 * 86_400
SECOND = 1_000_000


class HistoryPolicy(msgspec.Struct, frozen=True, omit_defaults=True):
    """
    A history policy. ``None`` means that a field is not set.

    :param keep: for how many seconds deleted and replaced entries are retained.
    :param overwrites: whether overwritten content is retained too.
    :param purgeable: whether a shortage may also purge a person's history; see ``giving_way``.
    :param firm: whether nobody may purge retained content before it expires.
    :param held_keep: an earlier, longer firm period that still applies.
    :param held_until: the timestamp at which ``held_keep`` ends.
    """

    keep: int | None = None
    overwrites: bool | None = None
    purgeable: bool | None = None
    firm: bool | None = None
    held_keep: int = 0
    held_until: int = 0

    def over(self, other: HistoryPolicy) -> HistoryPolicy:
        """Return this policy with the fields that it lacks taken from another."""
        return replace(self, **{name: getattr(other, name) for name in FIELDS if getattr(self, name) is None})

    def firm_keep(self, at: int) -> int:
        """Return the firm period that applies at a time, or 0 if the directory is not protected."""
        return max(self.keep or 0 if self.firm else 0, self.held_keep if at < self.held_until else 0)

    def changed(self, path: str, fields: HistoryPolicy, unset: Collection[str], at: int) -> HistoryPolicy:
        """
        Return this policy with some fields set and others unset. A reduction of the firm period is held back.

        :raises callfs.errors.BadRequest: a field is unknown or invalid, or the fields contradict each other.
        """
        if unknown := set(unset) - set(FIELDS):
            raise BadRequest(f"a history policy has no field {min(unknown)[:64]!r}; use {', '.join(FIELDS)}")
        values = {name: value for name in FIELDS if (value := getattr(fields, name)) is not None}
        new = replace(self, **(dict.fromkeys(unset) | values))
        new._check(path)
        old_keep, new_keep = (each.keep or 0 if each.firm else 0 for each in (self, new))
        if new_keep < old_keep:
            held_until = max(self.held_until, at + old_keep * SECOND)
            return replace(new, held_keep=self.firm_keep(at), held_until=held_until)
        return new if at < new.held_until and new.held_keep > new_keep else replace(new, held_keep=0, held_until=0)

    def _check(self, path: str) -> None:
        if not 0 <= (self.keep or 0) <= MAX_KEEP:
            raise BadRequest(f"keep must be from 0 to {MAX_KEEP} seconds")
        if self.firm and paths.depth(path) != 1:
            raise BadRequest(f"only a top-level directory, such as /backups, can be firm; {path} is not one")
        if self.firm and not self.keep:
            raise BadRequest(f"firm retention needs a period: {path} must set keep too, to more than 0")
        if self.firm and self.overwrites is False:
            raise BadRequest("firm retention always keeps overwritten content, so overwrites can't be false")


class Rule(NamedTuple):
    """The effective retention settings of a directory. See :class:`HistoryPolicy`."""

    keep: int
    overwrites: bool
    is_firm: bool


NO_HISTORY = HistoryPolicy()
_KEEP_NOTHING = Rule(0, overwrites=False, is_firm=False)
_decode = lru_cache(maxsize=256)(msgspec.json.Decoder(HistoryPolicy).decode)


def root_defaults(keep: int) -> HistoryPolicy:
    """Return the values that the root has unless it sets others."""
    return HistoryPolicy(keep, overwrites=True, purgeable=False)


def own_history(directory: Inode) -> HistoryPolicy:
    """Return the fields that a directory sets itself."""
    text = directory.headers.get(HISTORY_POLICY) if directory.headers else None
    return NO_HISTORY if text is None else _decode(text)


def with_history(directory: Inode, policy: HistoryPolicy) -> Inode:
    """Return the directory with its own fields replaced."""
    text = None if policy == NO_HISTORY else msgspec.json.encode(policy).decode()
    return with_attribute(directory, HISTORY_POLICY, text)


def firm_keep(chain: Sequence[Inode], at: int) -> int:
    """Return the firm period of a chain of inodes, root first, or 0 if its top-level directory is not protected."""
    policy = own_history(chain[1]) if len(chain) > 1 else NO_HISTORY
    return policy.firm_keep(at) if policy.firm or policy.held_keep else 0


def kept_since(chain: Sequence[Inode]) -> int:
    """Return when the history at the end of a chain was last turned on, or 0 if that is not recorded."""
    since = 0
    for inode in reversed(chain):
        since = max(since, int((inode.headers or {}).get(KEPT_SINCE, 0)))
        if own_history(inode).keep is not None:
            break
    return since


def is_purgeable(chain: Iterable[Inode]) -> bool:
    """Return the value of ``purgeable`` at the end of a chain of inodes, root first."""
    found = False
    for inode in chain:
        if (own := own_history(inode).purgeable) is not None:
            found = own
    return found


def rule_of(chain: Sequence[Inode], at: int) -> Rule:
    """Return the rule in effect at the end of a chain of inodes, root first."""
    keep, overwrites = None, False
    for inode in chain:
        if inode.headers and HISTORY_POLICY in inode.headers:
            policy = own_history(inode)
            keep = keep if policy.keep is None else policy.keep
            overwrites = overwrites if policy.overwrites is None else policy.overwrites
            if (policy.firm or policy.held_keep) and (firm := firm_keep(chain, at)):
                return Rule(firm, overwrites=True, is_firm=True)
    return _KEEP_NOTHING if not keep else Rule(keep, overwrites, is_firm=False)
