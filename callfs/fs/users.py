"""The configured users, for work that happens in a user's name without their credentials."""

from __future__ import annotations

from collections.abc import Iterable

from callfs.model import INTERNAL_USER, Principal


class Users:
    """The users that currently exist, with their current roles."""

    def __init__(self, principals: Iterable[Principal] = ()) -> None:
        self._principals = {principal.user: principal for principal in principals}

    def get(self, user: str) -> Principal | None:
        """Return a user's principal, or ``None`` if the user does not exist."""
        return self._principals.get(user)

    def with_api_keys(self) -> list[Principal]:
        """Return all users except the one that stands for the other nodes."""
        return [principal for principal in self._principals.values() if principal.user != INTERNAL_USER]

    def replace(self, principals: Iterable[Principal]) -> set[str]:
        """Replace all users after a configuration reload, and return the IDs of those that were removed."""
        before, self._principals = self._principals, {principal.user: principal for principal in principals}
        return before.keys() - self._principals.keys()
