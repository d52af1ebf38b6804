"""The checks of who may manage how a user signs in."""

from callfs.errors import PermissionDenied
from callfs.web.messages import Request
from callfs.web.routing import require_administrator

TLS_RULE = "Requests from other machines need TLS, unless server.basic_over_http is set."


def require_unlimited(request: Request) -> None:
    """Check that the caller may manage their own credentials."""
    if request.principal.is_limited:
        raise PermissionDenied("managing a password or sessions requires a manage key that has no path")


def require_self_or_administrator(request: Request) -> None:
    """Check that the caller may manage the credentials of the user that the URL names."""
    require_unlimited(request)
    if request.captured["name"] != request.principal.user:
        require_administrator(request, "manage the password or the sessions of another user")
