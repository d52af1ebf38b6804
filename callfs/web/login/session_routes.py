"""Listing and ending a user's sessions, and revoking the keys and links that would outlive them."""

from klein import Klein
from msgspec import Struct

from callfs.fs.filesystem import Filesystem
from callfs.web.login.access import require_self_or_administrator
from callfs.web.messages import Request
from callfs.web.routing import Operation, route
from callfs.web.schemas import DateTime
from callfs.web.semantics.dates import rfc3339

_SESSIONS = "/v1/users/{name}/sessions"
_WHO = "For the user and for administrators."


class _Session(Struct):
    """
    :param device: the browser and system that the client named when it signed in, or empty.
    :param client_address: the address from which it signed in, or empty.
    :param is_current: whether this session authenticates the request.
    """

    id: str
    created_at: DateTime
    expires_at: DateTime
    device: str
    client_address: str
    is_current: bool


class Sessions(Struct):
    """The sessions, newest first."""

    sessions: list[_Session]


class SessionListResource:
    """The routes that list and end the sessions of a user, and revoke all of their keys or links."""

    router = Klein()

    def __init__(self, filesystem: Filesystem) -> None:
        self._sessions = filesystem.accounts.sessions
        self._accounts = filesystem.accounts
        self._links = filesystem.links

    @route(router, _SESSIONS, subject="user", precheck=require_self_or_administrator)
    @Operation("listSessions", "sign-in", errors=(403, 404, 409), description=_WHO)
    async def list(self, request: Request) -> Sessions:
        """List a user's sessions."""
        return Sessions(
            [
                _Session(
                    id=each.name,
                    created_at=rfc3339(each.value.created_at),
                    expires_at=rfc3339(each.value.expires_at or 0),
                    device=each.value.label,
                    client_address=each.value.client_address,
                    is_current=each.name == request.principal.key_id,
                )
                for each in await self._sessions.of_user(request.captured["name"])
            ]
        )

    @route(router, _SESSIONS, methods=("DELETE",), subject="user", precheck=require_self_or_administrator)
    @Operation("endOtherSessions", "sign-in", "They have ended.", errors=(403, 404, 409), description=_WHO)
    async def end_others(self, request: Request) -> None:
        """End all of a user's sessions, except the one that authenticates this request."""
        await self._sessions.end_all(request.captured["name"], request.principal.key_id)

    @route(router, _SESSIONS + "/{id}", methods=("DELETE",), subject="user", precheck=require_self_or_administrator)
    @Operation("endOneSession", "sign-in", "It has ended on all nodes.", errors=(403, 404, 409), description=_WHO)
    async def end(self, request: Request) -> None:
        """End one of a user's sessions."""
        await self._sessions.end(request.captured["name"], request.captured["id"])

    @route(
        router, "/v1/users/{name}/keys", methods=("DELETE",), subject="user", precheck=require_self_or_administrator
    )
    @Operation("revokeOtherKeys", "sign-in", "They were revoked.", errors=(403, 404, 409), description=_WHO)
    async def revoke_keys(self, request: Request) -> None:
        """Revoke all of a user's stored keys, except the one that authenticates this request."""
        await self._accounts.keys.revoke_all(request.captured["name"], request.principal.key_id)

    @route(
        router,
        "/v1/users/{name}/links",
        methods=("DELETE",),
        subject="user",
        precheck=require_self_or_administrator,
    )
    @Operation("revokeAllLinks", "sign-in", "They were revoked.", errors=(403, 404, 409), description=_WHO)
    async def revoke_links(self, request: Request) -> None:
        """Revoke all of a user's links."""
        name = request.captured["name"]
        await self._accounts.get(name)  # refuses an unknown name
        await self._links.revoke_of(name)
