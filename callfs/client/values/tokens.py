"""The values of the methods for tokens."""

from dataclasses import dataclass, field
from datetime import datetime


@dataclass(frozen=True, slots=True)
class Token:
    """
    A signed token.

    :ivar token: the JWT, for ``Authorization: Bearer``.
    :ivar expires_at: the expiry time, in UTC.
    :ivar url: the URL of the token's path. It contains the token, so it needs no header.
    """

    token: str = field(repr=False)
    expires_at: datetime
    url: str = field(repr=False)
