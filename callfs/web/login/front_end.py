"""The front end for the requests that carry a user's password, which must not cross a network unencrypted."""

import re

from callfs.errors import PermissionDenied
from callfs.web.front_end import RestFrontEnd
from callfs.web.messages import Response
from callfs.web.server.http.front_end import Incoming, Upgraded
from callfs.web.server.http.request_head import RequestHead
from callfs.web.webdav.front_end import is_confidential

_CONFIDENTIAL = {
    "GET": re.compile("/v1/login"),
    "PUT": re.compile("/v1/users/.*/password", re.DOTALL),
    "POST": re.compile(
        "/v1/(login(/.*)?|me/password|me/confirmation|me/second-factor/.*|users/.*/invitation)", re.DOTALL
    ),
}


class PasswordFrontEnd(RestFrontEnd):
    """
    The REST front end, with the rule that also applies to Basic authentication.

    :param basic_over_http: whether to accept passwords from remote hosts without TLS.
    """

    def __init__(self, basic_over_http: bool) -> None:
        self._basic_over_http = basic_over_http

    def claims(self, head: RequestHead) -> bool:
        """Claim the requests with a password, a code or an invitation, and the check whether one may be sent."""
        pattern = _CONFIDENTIAL.get(head.method)
        return pattern is not None and pattern.fullmatch(head.path) is not None

    async def respond(self, incoming: Incoming) -> Response | Upgraded:
        """See :class:`FrontEnd`."""
        if not (self._basic_over_http or is_confidential(incoming)):
            raise PermissionDenied(
                "passwords from another machine are not accepted over plain HTTP, which exposes them: use "
                "https://, or set server.basic_over_http"
            )
        return await super().respond(incoming)
