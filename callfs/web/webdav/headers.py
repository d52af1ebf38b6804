"""Parsing of the WebDAV request headers (RFC 4918, section 10)."""

import re
from collections.abc import Mapping
from urllib.parse import urlsplit

from callfs import paths
from callfs.errors import BadRequest
from callfs.web.messages import Request

PREFIX = "/dav"
PATTERN = f"{PREFIX}/{{path}}"
URL_CHARS = "/-._~!$'()*+,;=:@"
"""The characters that need no escaping in a URL path or in XML."""
XML_TYPE = "application/xml; charset=utf-8"
XML_DECLARATION = '<?xml version="1.0" encoding="utf-8"?>'
INFINITY = "infinity"
OPTIONS: Mapping[str, str] = frozendict(
    {
        "Allow": "OPTIONS, GET, HEAD, PUT, DELETE, PROPFIND, PROPPATCH, MKCOL, COPY, MOVE, LOCK, UNLOCK",
        "DAV": "1, 2, 3",
        "MS-Author-Via": "DAV",
    }
)
"""The OPTIONS headers. Windows queries ``/`` first, and caches a failure until it is restarted."""

_FORWARDED_HOST = re.compile(r'(?:^|[;,])\s*host="?([^;,"\s]+)', re.IGNORECASE)
_PORT = re.compile(r":\d*\Z")


class ForeignDestination(Exception):
    """Raised for a destination on another server."""


def depth(request: Request, *allowed: str) -> str:
    """
    Return the value of the ``Depth`` header.

    :param allowed: the values that the method accepts, starting with the default.
    :raises BadRequest: the header has any other value.
    """
    value = (request.header("depth") or allowed[0]).strip().lower()
    if value not in allowed:
        raise BadRequest(f"Depth must be {' or '.join(allowed)} here")
    return value


def wants_private_files(request: Request, depth: str) -> bool:
    """
    Return whether ``X-CallFS-Filter`` limits a listing to private files.

    :raises BadRequest: the header has another value, or the listing is recursive.
    """
    value = request.header("x-callfs-filter")
    if value is not None and (value != "private" or depth == INFINITY):
        raise BadRequest("X-CallFS-Filter must be private, with Depth 0 or 1")
    return value is not None


def overwrites(request: Request) -> bool:
    """
    Return whether an existing destination may be replaced.

    :raises BadRequest: ``Overwrite`` is neither ``T`` nor ``F``.
    """
    value = (request.header("overwrite") or "T").strip().upper()
    if value not in ("T", "F"):
        raise BadRequest("Overwrite must be T or F")
    return value == "T"


def destination(request: Request, external_url: str) -> tuple[str, bool]:
    """
    Return the path in the ``Destination`` header, and whether it has a trailing slash.

    :param external_url: the public base URL, or empty.
    :raises BadRequest: the header is missing, or points outside the WebDAV tree.
    :raises ForeignDestination: the destination is on another server.
    :raises callfs.errors.InvalidPath: see :func:`callfs.paths.from_url`.
    """
    value = (request.header("destination") or "").strip()
    if not value:
        raise BadRequest("the Destination header is missing")
    return path_of_url(value, request, external_url)


def path_of_url(url: str, request: Request, external_url: str) -> tuple[str, bool]:
    """Resolve a URL or absolute path on this server. The result and errors are those of :func:`destination`."""
    try:
        parts, request_url = urlsplit(url), urlsplit(f"//{request.host}")
    except ValueError:
        raise BadRequest("the destination URL or the request's Host header is malformed") from None
    if "#" in url or "?" in url:
        # The client failed to encode this character in a name. Truncating there would target a different file.
        raise BadRequest("the destination contains ? or #: in a name, encode them as %3F and %23")
    external = urlsplit(external_url)
    # Accepting a proxy's name for this server is safe, because the path always resolves to a local file.
    local_hosts = {request_url.hostname, external.hostname, *_forwarded_hosts(request)}
    if parts.netloc and parts.hostname not in local_hosts:
        raise ForeignDestination
    base = external.path.rstrip("/")
    path = parts.path
    if base and path.startswith(f"{base}{PREFIX}"):
        path = path.removeprefix(base)
    if path != PREFIX and not path.startswith(f"{PREFIX}/"):
        raise BadRequest(f"the destination isn't below {base}{PREFIX}/")
    return paths.from_url(path.removeprefix(PREFIX).encode("latin-1", "replace"))


def _forwarded_hosts(request: Request) -> list[str]:
    """Return the host names that proxies report for this server, in the form of ``SplitResult.hostname``."""
    hosts = (request.header("x-forwarded-host") or "").split(",")
    hosts += _FORWARDED_HOST.findall(request.header("forwarded") or "")
    return [_PORT.sub("", host.strip()).strip("[]").lower() for host in hosts]
