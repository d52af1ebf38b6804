"""
Serialization of WebDAV properties, and the rules for which ones a client may set.

Dead (client-defined) properties are stored with the file's headers, under names that are not valid header names.
The XML for each entry is kept compact, because Windows shows a directory as empty if its listing exceeds one
megabyte.
"""

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import lru_cache
from urllib.parse import quote
from xml.sax.saxutils import escape, quoteattr  # nosec B406

from msgspec.structs import replace

from callfs import paths
from callfs.fs.write.spec import CHECKSUMS_HEADER
from callfs.media_types import type_of_name
from callfs.metadata.decisions.tree.properties import property_names
from callfs.model import DEFAULT_CONTENT_TYPE, Inode, InodeType, Principal
from callfs.permissions import may_read_entry
from callfs.web.semantics.dates import http_date, rfc3339
from callfs.web.semantics.representation import modified_at
from callfs.web.webdav.headers import PREFIX, URL_CHARS
from callfs.web.webdav.request_xml import XML_NAMESPACE, Element, split_name

DAV = "{DAV:}"
_PREFIXES = frozendict({"DAV:": "D", XML_NAMESPACE: "xml"})
LAST_MODIFIED = f"{DAV}lastmodified"
"""The property that sets a file's mtime in seconds since 1970, used by ownCloud clients including rclone."""
WINDOWS_LAST_MODIFIED = "{urn:schemas-microsoft-com:}Win32LastModifiedTime"
"""The property that Windows uses to set and read the mtime, as an HTTP date."""
OWNCLOUD = "{http://owncloud.org/ns}"
CHECKSUMS = f"{OWNCLOUD}checksums"
LOCK_DISCOVERY, SUPPORTED_LOCK = f"{DAV}lockdiscovery", f"{DAV}supportedlock"
QUOTA_AVAILABLE, QUOTA_USED = f"{DAV}quota-available-bytes", f"{DAV}quota-used-bytes"
MAX_DEAD_PROPERTY_BYTES = 32 * 1024
"""The maximum total size of one file's dead properties."""

OK, FORBIDDEN, NOT_FOUND, FAILED_DEPENDENCY, INSUFFICIENT_STORAGE = (
    "200 OK",
    "403 Forbidden",
    "404 Not Found",
    "424 Failed Dependency",
    "507 Insufficient Storage",
)


PropertyGetter = Callable[[Inode], str | None]
"""A function that returns a property's serialized value, or ``None`` if the inode lacks the property."""


def _resource_type(inode: Inode) -> str:
    return "<D:collection/>" if inode.is_directory else ""


def _content_type(inode: Inode) -> str | None:
    """Return the stored type, or else a guess, because file managers choose previews by this property."""
    if inode.is_directory:
        return None
    if inode.content_type is not None:
        return escape(inode.content_type)
    return type_of_name(inode.path) or DEFAULT_CONTENT_TYPE


def _checksums(inode: Inode) -> str | None:
    checksums = checksums_of(inode)
    return checksums and f"<checksum>{checksums}</checksum>"


_VENDOR: Mapping[str, PropertyGetter] = frozendict(
    {WINDOWS_LAST_MODIFIED: lambda inode: http_date(inode.mtime), CHECKSUMS: _checksums}
)
"""Live properties outside the standard. They take precedence over stored values of the same name."""
_LIVE: Mapping[str, PropertyGetter] = frozendict(
    {
        "resourcetype": _resource_type,
        "getcontentlength": lambda inode: str(inode.size),
        "getlastmodified": lambda inode: http_date(modified_at(inode)),
        "getetag": lambda inode: inode.etag,
        "getcontenttype": _content_type,
        "creationdate": lambda inode: f"{rfc3339(inode.created_at)[:19]}Z",
    }
)
_RESOURCE_TYPE = f"{DAV}resourcetype"
_TO_QUOTE = re.compile(f"[^A-Za-z0-9{re.escape(URL_CHARS)}]+")
_Template = tuple[str, Sequence[PropertyGetter]]
"""A ``response`` element with ``%s`` placeholders for the URL and then for each of the values."""


class PropertySelection:
    """
    The properties requested by a PROPFIND, and their serialization.

    Entries without dead properties differ only in their type and in whether they have checksums or quota
    properties. Their ``response`` element is therefore built once per kind, as a template.

    :param names: the requested property names.
    :param principal: the user, who sees only the listing's standard properties of an entry that they cannot read.
    :param everything: whether to add the properties of RFC 4918 and all dead properties to ``names``.
    :param names_only: whether to omit the values.
    :param extra: getters, by name, for properties that depend on more than the inode.
    :param base_path: the prefix that precedes ``/dav`` in public URLs.
    :param minimal: whether to omit missing properties instead of reporting them as 404.
    """

    def __init__(
        self,
        names: Sequence[str],
        principal: Principal,
        *,
        everything: bool = False,
        names_only: bool = False,
        extra: Mapping[str, PropertyGetter] = frozendict(),
        base_path: str = "",
        minimal: bool = False,
    ) -> None:
        self._start = _escape_percent(f"<D:response><D:href>{escape(base_path + PREFIX)}") + "%s</D:href>"
        self._principal = principal
        self._everything = everything
        standard = (*(DAV + name for name in _LIVE), LOCK_DISCOVERY, SUPPORTED_LOCK) if everything else ()
        self._names = dict.fromkeys((*standard, *names))
        self._reported_if_missing = frozenset(() if minimal else names)
        self._names_only = names_only
        self._values = {DAV + name: value_of for name, value_of in _LIVE.items()} | {**_VENDOR, **extra}
        self._templates: dict[tuple[InodeType, bool, bool], _Template] = {}
        self.includes_quota = QUOTA_USED in extra and (QUOTA_AVAILABLE in self._names or QUOTA_USED in self._names)

    def response(self, inode: Inode) -> str:
        """Return the ``response`` element for a file or directory."""
        if inode.headers and not may_read_entry(self._principal, inode):
            inode = replace(inode, headers=None)
        if inode.headers and property_names(inode.headers):
            text, values = self._build_template(inode)
        else:
            has_quota = self.includes_quota and self._values[QUOTA_USED](inode) is not None
            kind = (inode.type, checksums_of(inode) is None, has_quota)
            template = self._templates.get(kind)
            if template is None:
                template = self._templates[kind] = self._build_template(inode)
            text, values = template
        return text % (href(inode), *[value_of(inode) for value_of in values])

    def _build_template(self, inode: Inode) -> _Template:
        stored = inode.headers or {}
        found, missing, values = [], [], []
        for name in (self._names | dict.fromkeys(property_names(stored))) if self._everything else self._names:
            value_of = self._values.get(name)
            value = stored.get(name) if value_of is None else value_of(inode)
            if value is None:
                if name in self._reported_if_missing:
                    missing.append(_escape_percent(empty_element(name)))
            elif self._names_only or (name == _RESOURCE_TYPE and not value):
                found.append(_escape_percent(empty_element(name)))
            elif value_of is None:
                found.append(_escape_percent(value))
            else:
                tag = empty_element(name)[1:-2]
                found.append(f"<{tag}>%s</{tag.partition(' ')[0]}>")
                values.append(value_of)
        return f"{self._start}{_propstat(found, OK)}{_propstat(missing, NOT_FOUND)}</D:response>", values


def _escape_percent(text: str) -> str:
    """Escape ``%`` so that the text appears literally in a template."""
    return text.replace("%", "%%")


_quote = lru_cache(256)(quote)
"""Cached, because the names in a directory mostly contain the same few characters that need quoting."""


def _quote_match(match: re.Match[str]) -> str:
    return _quote(match[0])


def href(inode: Inode) -> str:
    """Return the part of an inode's URL that follows ``/dav``."""
    # The quoted path contains no characters that need XML escaping.
    path = _TO_QUOTE.sub(_quote_match, inode.path)
    return f"{path}/" if inode.type is InodeType.DIRECTORY and path != paths.ROOT else path


def _propstat(properties: Sequence[str], status: str) -> str:
    if not properties:
        return "" if status != OK else f"<D:propstat><D:prop/><D:status>HTTP/1.1 {status}</D:status></D:propstat>"
    written = "".join(properties)
    return f"<D:propstat><D:prop>{written}</D:prop><D:status>HTTP/1.1 {status}</D:status></D:propstat>"


def proppatch_response(url: str, outcomes: Mapping[str, str]) -> str:
    """Return the ``response`` element for a PROPPATCH, with the status of each property."""
    by_status: dict[str, list[str]] = {}
    for name, status in outcomes.items():
        by_status.setdefault(status, []).append(empty_element(name))
    stats = "".join(_propstat(names, status) for status, names in by_status.items())
    return f"<D:response><D:href>{escape(url)}</D:href>{stats}</D:response>"


def empty_element(name: str) -> str:
    """Return an empty element with the given name."""
    namespace, local = split_name(name)
    if namespace in _PREFIXES:
        return f"<{_PREFIXES[namespace]}:{local}/>"
    return f"<{local} xmlns={quoteattr(namespace)}/>"


def property_name(element: Element) -> str:
    """Return the name under which a property is stored, which always has a namespace part."""
    return element.name if element.name.startswith("{") else "{}" + element.name


def is_protected(name: str) -> bool:
    """Return whether a property is protected from changes by clients, as live ``DAV:`` properties are."""
    return name.startswith(DAV) and name != LAST_MODIFIED


def stored_size(properties: Mapping[str, str], names: Iterable[str]) -> int:
    """Return the total size of the named properties in bytes."""
    return sum(len(name.encode()) + len(properties[name].encode()) for name in names)


def checksums_of(inode: Inode) -> str | None:
    """Return a file's checksums as ``SHA1:hex MD5:hex``, or ``None`` if its writer did not request them."""
    return inode.headers.get(CHECKSUMS_HEADER) if inode.headers else None
