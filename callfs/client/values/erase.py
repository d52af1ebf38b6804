"""The values of the methods for erasing."""

from dataclasses import dataclass
from datetime import datetime


@dataclass(frozen=True, slots=True, kw_only=True)
class PendingErase:
    """
    A reason why something of an erased path may still exist.

    :ivar kind: ``files``, ``node``, ``backup``, ``held`` or ``delay``; see :ref:`erase`.
    :ivar description: a phrase for people.
    :ivar node: the node that has not erased its part yet.
    :ivar until: when the delay ends, in UTC.
    """

    kind: str
    description: str
    node: str | None = None
    until: datetime | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Erased:
    """
    The result of :meth:`Client.erase`.

    :ivar files: the number of live files that the last attempt destroyed.
    :ivar history_items: the number of items that it purged from the history.
    :ivar pending: what is not finished yet. The path is completely erased if this is empty.
    """

    path: str
    files: int
    history_items: int
    pending: tuple[PendingErase, ...]
