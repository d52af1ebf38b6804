"""The value that a deletion returns."""

from dataclasses import dataclass
from datetime import datetime


@dataclass(frozen=True, slots=True, kw_only=True)
class Retention:
    """
    The result of a deletion that can be undone. Times are in UTC.

    :ivar version: the version to pass to :meth:`Client.restore`.
    :ivar unless_full: the shortages for which the entry can be purged before it expires: ``disk`` and ``quota``.
    """

    version: str
    retained_at: datetime
    expires_at: datetime
    unless_full: tuple[str, ...] = ()
