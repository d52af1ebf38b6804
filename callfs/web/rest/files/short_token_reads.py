"""The short path for downloads with a token; see :mod:`callfs.web.server.http.short_path`."""

from collections.abc import Callable

from callfs.auth.authenticator import Authenticator
from callfs.auth.token_format import check_period
from callfs.fs.cached_reads import CachedFile
from callfs.web.credentials import bearer_token
from callfs.web.messages import Response
from callfs.web.rest.files import short_reads
from callfs.web.rest.files.thumbnail import is_thumbnail_request
from callfs.web.server.http.front_end import Incoming
from callfs.web.server.http.short_path import Read
from callfs.web.tokens.front_end import PREFIX, for_browsers, split_prefix


class TokenReader:
    """
    The reader for :class:`callfs.web.tokens.front_end.TokenFrontEnd`.

    :param files: the reader for the same requests without a token.
    :param now: returns the current wall-clock timestamp.
    """

    def __init__(self, authenticator: Authenticator, files: short_reads.FileReader, now: Callable[[], int]) -> None:
        self._authenticator = authenticator
        self._files = files
        self._now = now

    def recognize(self, incoming: Incoming) -> Read | None:
        """See :class:`callfs.web.server.http.short_path.Reader`."""
        head = incoming.head
        prefix, raw_path = split_prefix(head.path)
        authorization = head.headers.get("authorization")
        if not raw_path.startswith(short_reads.PREFIX) or (prefix and authorization is not None):
            return None
        text = prefix.removeprefix(PREFIX) if prefix else bearer_token(authorization or "")
        principal = self._authenticator.cached_holder(text or "")
        if principal is None or (token := principal.token) is None:
            return None
        now = self._now()
        check_period(token, now)
        read = short_reads.read_of(incoming, principal, raw_path)
        if read is None:
            return None
        if is_thumbnail_request(read.request):
            token.check_permitted(read.path, "read", "thumbnail")
        else:
            token.check_permitted(read.path, "read")
        return Read(principal, read.path, read.route, (read, token, now))

    def respond(self, read: Read, file: CachedFile) -> Response | None:
        """See :class:`callfs.web.server.http.short_path.Reader`."""
        plain_read, token, now = read.request
        response = self._files.respond(plain_read, file)
        return None if response is None else for_browsers(response, token, now)
