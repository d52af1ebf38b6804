"""The values of the methods for signing in."""

from dataclasses import dataclass, field
from datetime import datetime


@dataclass(frozen=True, slots=True, kw_only=True)
class Login:
    """
    The ways in which a user can sign in to the web UI, apart from keys.

    :ivar issuer: the OpenID Connect provider of the user's identity, or ``None`` if there is no identity.
    :ivar subject: the user's ID at that provider.
    :ivar invited_until: when the user's invitation expires, or ``None`` if there is none.
    """

    has_password: bool
    issuer: str | None = None
    subject: str | None = None
    has_second_factor: bool = False
    recovery_codes_left: int = 0
    invited_until: datetime | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Invitation:
    """A single-use link at which a user chooses a password."""

    user: str
    url: str = field(repr=False)
    expires_at: datetime


@dataclass(frozen=True, slots=True, kw_only=True)
class Session:
    """
    A session of a user.

    :ivar device: the browser and system that signed in, such as ``Firefox on Linux``. It can be empty.
    :ivar is_current: whether it is the client's own key.
    """

    id: str
    created_at: datetime
    expires_at: datetime
    device: str
    client_address: str
    is_current: bool
