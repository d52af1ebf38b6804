"""Selects the changes that a reader of the feed or a webhook has asked for."""

from collections.abc import Collection
from typing import Self

import msgspec

from callfs import paths
from callfs.errors import BadRequest
from callfs.fs.changes.view import Event
from callfs.metadata.name_patterns import parse_name_pattern

KINDS = ("created", "modified", "attributes", "moved", "deleted", "rescan")


class ChangeFilter(msgspec.Struct, frozen=True, omit_defaults=True):
    """
    The conditions that a change must meet. A rescan meets all, because it can stand for any change.

    :param kinds: the wanted kinds, or none for all.
    :param name: a pattern for the entry's name. The old name of a moved entry counts too.
    """

    kinds: tuple[str, ...] = ()
    name: str | None = None

    @classmethod
    def parse(cls, kinds: Collection[str], name: str | None) -> Self:
        """Return the filter that a client has sent, or raise :class:`BadRequest`."""
        for kind in kinds:
            if kind not in KINDS:
                raise BadRequest(f"{kind[:64]!r} is not a kind of change; use {', '.join(KINDS)}")
        if name is not None:
            parse_name_pattern(name)
        return cls(tuple(each for each in KINDS if each in kinds), name)

    def admits(self, event: Event) -> bool:
        """Return whether a change is wanted."""
        if event.kind == "rescan":
            return True
        if self.kinds and event.kind not in self.kinds:
            return False
        if self.name is None:
            return True
        if event.change.is_directory and event.kind in ("moved", "deleted"):
            return True  # the entries below it have no changes of their own
        pattern = parse_name_pattern(self.name)
        return any(pattern.matches(paths.name(each)) for each in (event.path, event.old_path) if each is not None)


NO_FILTER = ChangeFilter()
