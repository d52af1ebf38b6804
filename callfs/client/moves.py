"""The result of a move: who has gained or lost access."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True, slots=True, kw_only=True)
class Reader:
    """
    People who have gained or lost a way to read an entry. They may also have another, such as a group.

    :ivar subject: ``user:NAME``, ``group:NAME``, ``anyone``, ``others`` (all unrestricted users) or ``link``.
    :ivar path: the target of a link.
    :ivar created_by: the creator of a link.
    """

    subject: str
    path: str | None = None
    created_by: str | None = None

    def __str__(self) -> str:
        if self.subject == "link":
            return f"{self.created_by}'s link to {self.path}"
        if self.subject == "others":
            return "unrestricted users"
        return self.subject


@dataclass(frozen=True, slots=True, kw_only=True)
class Moved:
    """
    The effects of a move on access.

    :ivar gains: the new readers, if the entry has moved to another directory.
    :ivar loses: likewise, the former readers of the entry or of the one that it has replaced.
    :ivar links_ended: the number of links to the replaced file that no longer work. With
        ``replace_directory``, they are the links to the source.
    """

    gains: tuple[Reader, ...] = ()
    loses: tuple[Reader, ...] = ()
    links_ended: int = 0


def parse_moved(response: Mapping[str, Any]) -> Moved:
    """Return the result of a move from its response."""

    def readers(field: str) -> tuple[Reader, ...]:
        return tuple(
            Reader(subject=each["subject"], path=each.get("path"), created_by=each.get("created_by"))
            for each in response.get(field, ())
        )

    return Moved(gains=readers("gains"), loses=readers("loses"), links_ended=response.get("links_ended", 0))
