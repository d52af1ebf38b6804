"""
Cross-origin access to the API (the Fetch standard, "CORS protocol").

A cross-origin page must send its user's API key explicitly. Credentials that a browser adds automatically, such as
cookies, are never accepted, so ``Access-Control-Allow-Credentials`` is never sent.
"""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from functools import cached_property

from callfs.web.messages import Policy

ANY_ORIGIN = "*"

_PREFLIGHT_MAX_AGE_SECONDS = 7200
_FILE_POLICIES = (Policy.STORED, Policy.PASSIVE)
_HEADER_NAME = re.compile(r"[a-z0-9_.-]+")


@dataclass(frozen=True, kw_only=True)
class Vocabulary:
    """
    The methods and headers of a protocol.

    :param methods: the methods that a page may use, and that the access log and the metrics show by name.
    :param request_headers: the headers that a page may send. A name that ends with ``-`` is a prefix.
    :param response_headers: the headers that a page may read. ``*`` matches all, for those with variable names.
    """

    methods: tuple[str, ...] = ()
    request_headers: tuple[str, ...] = ()
    response_headers: tuple[str, ...] = ()

    @cached_property
    def exposed(self) -> str:
        """The value of ``Access-Control-Expose-Headers``."""
        return ", ".join(self.response_headers)

    @classmethod
    def union(cls, vocabularies: Iterable[Vocabulary]) -> Vocabulary:
        """Return the vocabulary of several protocols together."""
        parts = tuple(vocabularies)
        return cls(
            methods=tuple({name: None for each in parts for name in each.methods}),
            request_headers=tuple({name: None for each in parts for name in each.request_headers}),
            response_headers=tuple({name: None for each in parts for name in each.response_headers}),
        )


class CorsPolicy:
    """
    The CORS policy.

    :param origins: the allowed origins, such as ``https://app.example.org``. :data:`ANY_ORIGIN` allows all.
    """

    def __init__(self, origins: Iterable[str] = ()) -> None:
        self.origins = frozenset(origins)

    def response_headers(
        self, headers: Mapping[str, str], policy: Policy, vocabulary: Vocabulary
    ) -> Mapping[str, str]:
        """
        Return the CORS headers to add to a response.

        :param headers: the request headers, by lowercase name.
        :param policy: the response's content security policy.
        """
        allowed = self._allowed_origin(headers.get("origin"))
        if allowed is None:
            return self._vary_header
        found = {"Access-Control-Allow-Origin": allowed, "Access-Control-Expose-Headers": vocabulary.exposed}
        if policy in _FILE_POLICIES:
            # Let the page embed the file, which its own embedder policy would otherwise block.
            found["Cross-Origin-Resource-Policy"] = "cross-origin"
        found.update(self._vary_header)
        return found

    def preflight_headers(self, headers: Mapping[str, str], vocabulary: Vocabulary) -> Mapping[str, str]:
        """Return the headers that a preflight response carries in addition to :meth:`response_headers`."""
        if "access-control-request-method" not in headers or self._allowed_origin(headers.get("origin")) is None:
            return {}
        # Browsers do not support prefixes, so the matching names are taken from the request.
        prefixes = tuple(name.lower() for name in vocabulary.request_headers if name.endswith("-"))
        requested = _HEADER_NAME.findall(headers.get("access-control-request-headers", "").lower())
        allowed = [name for name in vocabulary.request_headers if not name.endswith("-")]
        allowed += [name for name in requested if name.startswith(prefixes)]
        return {
            "Access-Control-Allow-Methods": ", ".join(vocabulary.methods),
            "Access-Control-Allow-Headers": ", ".join(allowed),
            "Access-Control-Max-Age": str(_PREFLIGHT_MAX_AGE_SECONDS),
        }

    def allows(self, origin: str) -> bool:
        """Return whether pages from an origin may use the API."""
        return self._allowed_origin(origin) is not None

    def _allowed_origin(self, origin: str | None) -> str | None:
        if origin is not None and ANY_ORIGIN in self.origins:
            return ANY_ORIGIN
        return origin if origin in self.origins else None

    @cached_property
    def _vary_header(self) -> Mapping[str, str]:
        """The ``Vary`` header that stops caches from serving one origin's response to another."""
        return {"Vary": "Origin"} if self.origins - {ANY_ORIGIN} else {}
