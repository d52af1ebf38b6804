"""The client's methods for signing in to the web UI: passwords, identities, invitations and sessions."""

__lazy_modules__ = ["callfs.client.values.sign_in"]

import json
from collections.abc import Sequence
from datetime import datetime
from typing import Any
from urllib.parse import quote

from callfs.client.base import BaseClient, json_request
from callfs.client.bodies import body_of
from callfs.client.connections import Request
from callfs.client.values.sign_in import Invitation, Login, Session


class SignInMethods(BaseClient):
    """The methods of :class:`~callfs.client.Client` for the ways in which users sign in."""

    def login_of(self, user: str) -> Login:
        """Return how a user can sign in. Only that user and administrators can read this."""
        found = self._json(Request(method="GET", target=_target(user, "login"), repeatable=True))
        invited_until = found.get("invited_until")
        return Login(
            has_password=found["has_password"],
            has_second_factor=found.get("has_second_factor", False),
            recovery_codes_left=found.get("recovery_codes_left", 0),
            invited_until=datetime.fromisoformat(invited_until) if invited_until else None,
            **(found["identity"] or {}),
        )

    def sign_in(self, user: str, password: str, *, code: str | None = None) -> str:
        """
        Exchange a password for the key of a 12-hour session. The client's own key is not used.

        :param code: a code of the user's second factor.
        :raises AuthenticationFailed: with ``details["needs_code"]`` if only the code is missing.
        """
        # This is refused on a connection that would expose the password.
        self._execute(Request(method="GET", target="/v1/login", repeatable=True))
        credentials = {"user": user, "password": password} | ({} if code is None else {"code": code})
        return str(self._json(json_request("POST", "/v1/login", credentials))["key"])

    def sign_out(self) -> None:
        """End the session whose key this client uses."""
        self._execute(Request(method="DELETE", target="/v1/login"))

    def sessions(self, user: str) -> Sequence[Session]:
        """Return a user's sessions, newest first. Only that user and administrators can list and end them."""
        found = self._json(Request(method="GET", target=_target(user, "sessions"), repeatable=True))
        return [
            Session(
                id=each["id"],
                created_at=datetime.fromisoformat(each["created_at"]),
                expires_at=datetime.fromisoformat(each["expires_at"]),
                device=each["device"],
                client_address=each["client_address"],
                is_current=each["is_current"],
            )
            for each in found["sessions"]
        ]

    def end_session(self, user: str, session_id: str) -> None:
        """End one of a user's sessions. Once this returns, no node accepts it."""
        if not session_id:
            raise ValueError("a session ID cannot be empty")
        self._execute(Request(method="DELETE", target=_target(user, f"sessions/{quote(session_id, safe='')}")))

    def end_other_sessions(self, user: str) -> None:
        """End all of a user's sessions, except the one whose key this client uses."""
        self._change_sign_in(user, "sessions", None)

    def invite(self, user: str, *, expiry_seconds: int | None = None) -> Invitation:
        """
        Create an invitation for an existing user, replacing any earlier one. Only administrators can do this.

        :param expiry_seconds: how long the link works. The default is 7 days, and the maximum 30 days.
        """
        order = {} if expiry_seconds is None else {"expiry_seconds": expiry_seconds}
        new = self._json(json_request("POST", _target(user, "invitation"), order))
        return Invitation(user=new["user"], url=new["url"], expires_at=datetime.fromisoformat(new["expires_at"]))

    def revoke_invitation(self, user: str) -> None:
        """Revoke a user's invitation, if there is one."""
        self._change_sign_in(user, "invitation", None)

    def reset_second_factor(self, user: str) -> None:
        """Remove a user's second factor, and end their sessions. Only administrators can do this."""
        self._change_sign_in(user, "second-factor", None)

    def set_password(self, user: str, password: str | None, *, current: str | None = None) -> None:
        """
        Set a user's password, and end their sessions.

        :param password: the new password, or ``None`` to remove it, which only administrators can do.
        :param current: the current password, if there is one. Administrators do not need it.
        """
        self._change_sign_in(
            user, "password", None if password is None else {"password": password, "current_password": current}
        )

    def set_identity(self, user: str, subject: str | None) -> None:
        """
        Let a person at the OpenID Connect provider sign in as this user. Only administrators can do this.

        :param subject: the person's ID at the provider, or ``None`` to detach the user's identity.
        """
        self._change_sign_in(user, "identity", None if subject is None else {"subject": subject})

    def _change_sign_in(self, user: str, part: str, value: dict[str, Any] | None) -> None:
        target = _target(user, part)
        if value is None:
            self._execute(Request(method="DELETE", target=target, repeatable=True))
        else:
            headers, body = {"Content-Type": "application/json"}, body_of(json.dumps(value).encode())
            self._execute(Request(method="PUT", target=target, headers=headers, body=body))


def _target(user: str, part: str) -> str:
    return f"/v1/users/{quote(user, safe='')}/{part}"
