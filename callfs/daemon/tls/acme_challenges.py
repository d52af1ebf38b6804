"""The front end of ``server.acme_listen_addr``, which answers ACME challenges and redirects everything else."""

from string import punctuation
from urllib.parse import quote, urlsplit

from callfs.errors import CallFSError, NotFound
from callfs.runtime.ipc import Procedure
from callfs.web.cors import Vocabulary
from callfs.web.errors import error_response
from callfs.web.messages import Response
from callfs.web.server.http.front_end import FrontEnd, Incoming
from callfs.web.server.http.request_head import RequestHead

_PREFIX = "/.well-known/acme-challenge/"


class ChallengeFrontEnd(FrontEnd):
    """
    The plain HTTP port of a node with automatic HTTPS. It serves no files and reads no credentials.

    :param answer: returns the response to a challenge's token, or nothing if the token is unknown.
    :param external_url: the URL to whose host all other requests are redirected.
    """

    vocabulary = Vocabulary(methods=("GET", "HEAD"))

    def __init__(self, answer: Procedure, external_url: str) -> None:
        self._answer = answer
        self._origin = f"https://{urlsplit(external_url).netloc}"

    def claims(self, head: RequestHead) -> bool:
        """Claim every request."""
        return True

    async def respond(self, incoming: Incoming) -> Response:
        """See :class:`FrontEnd`."""
        head = incoming.head
        if head.path.startswith(_PREFIX):
            incoming.route = _PREFIX + "{token}"
            if not (body := await self._answer(head.path.removeprefix(_PREFIX).encode("latin-1"))):
                raise NotFound("there is no such challenge")
            return Response(headers={"Content-Type": "application/octet-stream"}, body=body)
        incoming.route = "https-redirect"
        target = head.path.removeprefix("/") + (f"?{head.query}" if head.query else "")
        return Response(status=308, headers={"Location": f"{self._origin}/{quote(target, punctuation, 'latin-1')}"})

    def error_response(self, error: CallFSError, head: RequestHead, request_id: str) -> Response:
        """See :class:`FrontEnd`."""
        return error_response(error)
