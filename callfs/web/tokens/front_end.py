"""
The front end for requests with a token, in the ``Authorization`` header or in the prefix ``/t/TOKEN``.

No other front end verifies tokens, so every request with one passes the allow-list, or the narrower rules of
the short path.
"""

import re
from collections.abc import Awaitable, Callable, Collection
from functools import lru_cache, partial
from typing import cast

import msgspec
from msgspec.structs import replace

from callfs.auth.authenticator import Authenticator
from callfs.auth.token_format import check_period
from callfs.errors import AuthenticationFailed, CallFSError, InsufficientStorage, QuotaExceeded
from callfs.model import Principal
from callfs.tokens import TokenLimits
from callfs.web.application import Match
from callfs.web.credentials import bearer_token
from callfs.web.errors import error_response
from callfs.web.front_end import RestFrontEnd
from callfs.web.messages import Policy, Response, Sender
from callfs.web.routing import Access
from callfs.web.server.http.front_end import FrontEnd, FrontEnds, Incoming, Upgraded
from callfs.web.server.http.request_head import RequestHead, tokens
from callfs.web.tokens.allow_list import check_request, rule_for

PREFIX = "/t/"

_MAX_AGE = re.compile(r'max-age="?([0-9]{1,18})"?')


class TokenFrontEnd(RestFrontEnd):
    """
    The front end that serves a part of the REST API and of tus to the holders of tokens.

    :param usual: the front ends that would serve the same requests without a token.
    :param other_protocols: those among them for which a token is no credential at all.
    :param now: returns the current wall-clock timestamp.
    :param base_path: the path of ``server.external_url``, with which every ``Location`` starts.
    """

    def __init__(
        self,
        authenticator: Authenticator,
        usual: FrontEnds,
        other_protocols: Collection[FrontEnd],
        now: Callable[[], int],
        base_path: str,
    ) -> None:
        self._authenticator = authenticator
        self._usual = usual
        self._other_protocols = other_protocols
        self._now = now
        self._base_path = base_path.rstrip("/")

    def claims(self, head: RequestHead) -> bool:
        """Claim the requests with the prefix, and those whose bearer credential is a token."""
        if head.path.startswith(PREFIX):
            return True
        authorization = head.headers.get("authorization", "")
        return "." in authorization and self._authenticator.is_token(bearer_token(authorization) or "")

    def respond(self, incoming: Incoming) -> Awaitable[Response | Upgraded]:
        """See :class:`FrontEnd`."""
        prefix, path = split_prefix(incoming.head.path)
        head = incoming.head
        route = incoming.site.application.shortcut(head.method, path)
        if route is None or not path.startswith("/v1/files/") or "upgrade" in head.headers:
            return self._route(incoming, prefix, replace(head, path=path))
        return self._serve_route(incoming, prefix, route)

    async def _route(self, incoming: Incoming, prefix: str, head: RequestHead) -> Response | Upgraded:
        """Serve a request that is not a plain transfer. ``head`` is without the prefix."""
        usual = self._usual.select(head)
        if head.method == "OPTIONS":
            incoming.head = head
            return await usual.respond(incoming)
        if usual in self._other_protocols:
            raise AuthenticationFailed("this protocol accepts no tokens; use an API key")

        def serve(route: Match) -> Awaitable[Response]:
            if not prefix and route.entry.access is Access.PUBLIC:
                # Such a route ignores credentials, and a proxy may add a JWT of its own to every request.
                return cast(Awaitable[Response], usual.respond(incoming))
            return self._serve_route(incoming, prefix, route)

        return await self.match(incoming, head.path, serve)

    async def _serve_route(self, incoming: Incoming, prefix: str, route: Match) -> Response:
        entry, method = route.entry, incoming.head.method
        incoming.route = entry.pattern
        target = self.logged_target(incoming, route)
        principal = await self.authenticate(incoming, entry.access)
        incoming.user = principal.user
        token, now = principal.token, self._now()
        if token is not None:
            check_period(token, now)  # only once, so that a slow upload survives the expiry
        rule = rule_for(entry, method)
        incoming.body.sender = Sender(principal, partial(self.authenticate, incoming, entry.access))
        request = incoming.request(principal, target or route.target())
        if token is not None:
            check_request(token, rule, entry, request)
        if request.parameters:
            incoming.site.application.check_parameters(entry, method, request.parameters)
        response = await route.call(request)
        if token is not None and response.policy is not Policy.OWN:
            return for_browsers(response, token, now)
        if prefix and "Location" in response.headers:
            location = self._base_path + prefix + response.headers["Location"].removeprefix(self._base_path)
            return replace(response, headers={**response.headers, "Location": location})
        return response

    async def authenticate(self, incoming: Incoming, access: Access) -> Principal:
        """Return the holder of the token. A bearer credential, even an API key, overrides the prefix."""
        head = incoming.head
        text = bearer_token(head.headers["authorization"]) if "authorization" in head.headers else None
        if text is None:
            text = split_prefix(head.path)[0].removeprefix(PREFIX)
        elif access.is_internal or not self._authenticator.is_token(text):
            return await super().authenticate(incoming, access)
        principal = await self._authenticator.verify_token(text, incoming.client_address)
        assert principal.token is not None
        incoming.audit.key_id, incoming.audit.sub = principal.key_id, principal.token.sub
        return principal

    def finish(self, incoming: Incoming, response: Response) -> Response:
        """Remove the figures from an error about space, because they can include other customers' files."""
        if response.status == 507 and incoming.audit.sub is not None and response.body:
            error: CallFSError = InsufficientStorage("the server has too little free space for the file")
            if msgspec.json.decode(cast(bytes, response.body))["code"] == QuotaExceeded.code:
                error = QuotaExceeded("the file does not fit within the quota; unfinished uploads count too")
            response = replace(response, body=error_response(error).body)
        return super().finish(incoming, response)

    def credential_headers(self, head: RequestHead) -> str:
        """Omit ``Cookie`` under the prefix, where a changing cookie would only defeat the browser's cache."""
        return "Authorization" if head.path.startswith(PREFIX) else super().credential_headers(head)

    def error_response(self, error: CallFSError, head: RequestHead, request_id: str) -> Response:
        """Return the response that the request would get without the prefix."""
        head = replace(head, path=split_prefix(head.path)[1])
        return self._usual.select(head).error_response(error, head, request_id)


def split_prefix(raw_path: str) -> tuple[str, str]:
    """Return the prefix of a URL's path, which may be empty, and the rest."""
    if not raw_path.startswith(PREFIX):
        return "", raw_path
    end = raw_path.find("/", len(PREFIX))
    return (raw_path, "/") if end < 0 else (raw_path[:end], raw_path[end:])


def for_browsers(response: Response, token: TokenLimits, now: int) -> Response:
    """Let a browser cache a file or a thumbnail, and let any page embed it unless it could run scripts."""
    max_age, stored = token.max_age, response.headers.get("Cache-Control", "")
    if max_age is None:
        max_age = _max_age_of(stored)
    max_age = min(max_age, (token.expires_at - now) // 1_000_000)
    headers = {**response.headers, "Cache-Control": f"private, max-age={max_age}"}
    if token.max_age is None:
        headers["Cache-Control"] += _restrictions_of(stored)
    policy = Policy.EMBEDDABLE if response.policy is Policy.PASSIVE else response.policy
    return replace(response, headers=headers, policy=policy)


@lru_cache(maxsize=64)
def _restrictions_of(cache_control: str) -> str:
    """Return the restrictions of a ``Cache-Control`` value that ``max-age`` cannot express, each after a comma."""
    directives = tokens(cache_control)
    return "".join(f", {each}" for each in ("no-store", "must-revalidate", "no-transform") if each in directives)


@lru_cache(maxsize=64)
def _max_age_of(cache_control: str) -> int:
    """Return the seconds for which a ``Cache-Control`` value allows reuse."""
    directives = tokens(cache_control)
    if "no-cache" in directives or "no-store" in directives:
        return 0
    return min((int(found[1]) for found in map(_MAX_AGE.fullmatch, directives) if found), default=0)
