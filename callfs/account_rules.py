"""The rules for accounts that the command line shares with the server. They need only the standard library."""

import re

from callfs.errors import BadRequest

HOMES = "/home"
MIN_PASSWORD_LENGTH, MAX_PASSWORD_LENGTH = 8, 1000

_NAME = re.compile(r"[A-Za-z0-9._@-]{1,64}")


def is_name(name: str) -> bool:
    """Return whether a name has the form of a user's or a stored group's."""
    return _NAME.fullmatch(name) is not None


def check_name_form(kind: str, name: str) -> None:
    """Raise :class:`BadRequest` if the name of a new ``"user"`` or ``"group"`` is malformed."""
    if not is_name(name) or name in (".", ".."):
        advice = "; a name with accents or spaces can be the user's display name" if kind == "user" else ""
        raise BadRequest(f"a {kind} name must be 1 to 64 of A-Z a-z 0-9 . _ @ -, and not . or ..{advice}")


NUMBERED_PREFIX = "api-user-"


def is_numbered(name: str) -> bool:
    """Return whether a name is that of a key in ``auth.api_keys``."""
    number = name.removeprefix(NUMBERED_PREFIX)
    return number != name and number.isdecimal()
