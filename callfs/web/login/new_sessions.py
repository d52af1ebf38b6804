"""The parts of a sign-in request and its response that all methods share."""

import re
from typing import Literal

from msgspec import Struct

from callfs.fs.accounts.keys import LONG_SESSION_SECONDS, SESSION_SECONDS, NewKey, SessionTerms
from callfs.metadata.accounts import Confirmation
from callfs.web.messages import Request, Response
from callfs.web.parameters import parse_boolean
from callfs.web.query import Parameter
from callfs.web.responses import NO_STORE, json_response
from callfs.web.schemas import DateTime
from callfs.web.semantics.dates import rfc3339

CONFIRM = Parameter(
    "X-CallFS-Require-Confirmation",
    "true: the session can create keys and other credentials only soon after a proof of identity.",
    bool,
)

# The first match counts, because browsers also name the products that they imitate.
_BROWSERS = {
    "Edge": "Edg(A|iOS)?/",
    "Opera": "OPR/",
    "Samsung Internet": "SamsungBrowser/",
    "Firefox": "(Firefox|FxiOS)/",
    "Chrome": "(Chrome|CriOS)/",
    "Safari": "Safari/",
}
_SYSTEMS = {
    "iPhone": "iPhone",
    "iPad": "iPad",
    "Android": "Android",
    "Windows": "Windows",
    "macOS": "Macintosh",
    "ChromeOS": "CrOS",
    "Linux": "Linux",
}
_PRODUCT = re.compile(r"[A-Za-z0-9._-]{0,40}")


class NewSession(Struct):
    """The session. Its key is a bearer token for 12 hours, or for 30 days with stay_signed_in."""

    user: str
    key: str
    expires_at: DateTime

    @classmethod
    def of(cls, session: NewKey) -> NewSession:
        """Return the JSON form of a session that was just created."""
        return cls(session.key.user, session.token, rfc3339(session.key.expires_at or 0))


def session_response(request: Request, session: NewKey) -> Response:
    """Return the response to a successful sign-in."""
    request.audit.subject = f"user:{session.key.user}"
    return json_response(request, NewSession.of(session), 201, NO_STORE)


def terms_of(
    request: Request, stay_signed_in: bool, method: Literal["password", "provider"] = "password"
) -> SessionTerms:
    """Return the terms of the session that a request asks for."""
    seconds = LONG_SESSION_SECONDS if stay_signed_in else SESSION_SECONDS
    device = device_of(request.header("user-agent") or "")
    confirmation = None
    if parse_boolean(CONFIRM.name, request.header(CONFIRM.name)):
        confirmation = Confirmation(method)
    return SessionTerms(request.client_address, device, seconds, confirmation)


def device_of(user_agent: str) -> str:
    """Return a short description of a client, such as ``Firefox on Linux`` or ``curl``. It can be empty."""
    browser, system = (
        next((name for name, pattern in table.items() if re.search(pattern, user_agent)), "")
        for table in (_BROWSERS, _SYSTEMS)
    )
    return " on ".join(filter(None, (browser or _PRODUCT.findall(user_agent)[0], system)))
