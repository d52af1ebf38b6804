"""Translation of a PROPPATCH body into attribute changes."""

from collections.abc import Mapping

from callfs.errors import BadRequest
from callfs.metadata.commands import AttributeChanges
from callfs.metadata.decisions.tree.properties import property_names
from callfs.model import Inode
from callfs.web.semantics.dates import parse_http_date, parse_unix_time
from callfs.web.webdav.properties import (
    CHECKSUMS,
    FAILED_DEPENDENCY,
    FORBIDDEN,
    INSUFFICIENT_STORAGE,
    LAST_MODIFIED,
    MAX_DEAD_PROPERTY_BYTES,
    OK,
    WINDOWS_LAST_MODIFIED,
    checksums_of,
    is_protected,
    property_name,
    stored_size,
)
from callfs.web.webdav.request_xml import XML_NAMESPACE, Element, parse, write

_LANGUAGE = f"{{{XML_NAMESPACE}}}lang"
_MAX_LANGUAGE_CHARACTERS = 64


def evaluate(body: bytes, inode: Inode) -> tuple[AttributeChanges, Mapping[str, str]]:
    """
    Return the changes that a PROPPATCH makes, and the status of each property.

    If one property is rejected, all the others fail too and nothing changes (RFC 4918, section 9.2).

    :raises BadRequest: the body is malformed.
    """
    updates = _updates(parse(body))
    rejected = {name: FORBIDDEN for name in updates if is_protected(name)}
    dead = {name: "" if element is None else write(element) for name, element in updates.items()}
    mtime = None
    for name, element in updates.items():
        text = "" if element is None else element.text().strip()
        # The Windows property is also stored, so that allprop includes it. Its value always comes from the mtime.
        if name == LAST_MODIFIED or (name == WINDOWS_LAST_MODIFIED and element is not None):
            mtime = parse_unix_time(text) if name == LAST_MODIFIED else parse_http_date(text)
            if mtime is None:
                rejected[name] = FORBIDDEN
        elif name == CHECKSUMS and (element is None or not _repeats_checksums(element, inode)):
            rejected[name] = FORBIDDEN
    dead = {name: value for name, value in dead.items() if name not in (LAST_MODIFIED, CHECKSUMS)}
    stored = {name: value for name, value in {**(inode.headers or {}), **dead}.items() if value}
    if not rejected and stored_size(stored, property_names(stored)) > MAX_DEAD_PROPERTY_BYTES:
        rejected = {name: INSUFFICIENT_STORAGE for name, value in dead.items() if value}
    if rejected:
        return AttributeChanges(), {name: rejected.get(name, FAILED_DEPENDENCY) for name in updates}
    return AttributeChanges(mtime=mtime, headers=dead or None), dict.fromkeys(updates, OK)


def _updates(root: Element) -> dict[str, Element | None]:
    """Return the last instruction for each property: its new element, or ``None`` to remove it."""
    if root.name != "{DAV:}propertyupdate":
        raise BadRequest("the request body must be a propertyupdate element")
    updates: dict[str, Element | None] = {}
    for instruction in root.elements():
        properties = instruction.first("{DAV:}prop")
        if instruction.name not in ("{DAV:}set", "{DAV:}remove") or properties is None:
            continue
        # A property keeps the language that is in scope (RFC 4918, section 4.3).
        language = {**root.attributes, **instruction.attributes, **properties.attributes}.get(_LANGUAGE)
        if language is not None and len(language) > _MAX_LANGUAGE_CHARACTERS:
            raise BadRequest("xml:lang must be a language tag, such as en-US")
        for each in properties.elements():
            if language is not None:
                each.attributes = {_LANGUAGE: language, **each.attributes}
            updates[property_name(each)] = each if instruction.name == "{DAV:}set" else None
    if not updates:
        raise BadRequest("propertyupdate must set or remove at least one property")
    return updates


def _repeats_checksums(element: Element, inode: Inode) -> bool:
    """Return whether the element has only checksums that the file has. Clients repeat them to set the mtime."""
    given = " ".join(each.text() for each in element.elements()).lower().split()
    return set(given) <= set((checksums_of(inode) or "").lower().split())
