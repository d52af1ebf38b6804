"""
Decides how the attributes of a copy follow those in the source, if the content is the same.

The mark of a copy ends with a digest of the attributes that the source had at the last import. Comparing both sides
with it shows which of them has changed, so a repeated import does not undo what a user has set on the node.
"""

from __future__ import annotations

import hashlib
from typing import NamedTuple

import msgspec

from callfs.cli.importing.source import Attributes, SourceEntry
from callfs.client.bodies import DEFAULT_CONTENT_TYPE, content_type_of
from callfs.fs.imports.operations import Existing
from callfs.metadata.user_attributes import ALL_METADATA, ALL_TAGS

_TYPE = ":type"
"""The name of the content type among a file's stored headers, which only this module uses."""
_NAMES = ("cache-control", "content-disposition", "content-encoding", "content-language", "content-type", "expires")
"""The headers that the S3 API stores. Importing them from there would double the command's start-up time."""
_SEPARATOR = "#"


class Changes(NamedTuple):
    """
    The changes to a copy.

    :param version: the version for its mark.
    :param headers: the stored headers to set. An empty value removes one.
    """

    version: str
    content_type: str | None = None
    headers: dict[str, str] | None = None


def content_type(path: str, entry: SourceEntry) -> str:
    """Return the content type of a file's copy."""
    return (entry.attributes and entry.attributes.content_type) or content_type_of(path)


def marked_version(path: str, entry: SourceEntry) -> str:
    """Return the version for the mark of a file's copy."""
    if entry.attributes is None:
        return entry.version
    return entry.version + _SEPARATOR + _digest(_flatten(content_type(path, entry), entry.attributes.headers))


def source_version(existing: Existing) -> str:
    """Return the :attr:`SourceEntry.version` that a copy was made from."""
    return existing.version.partition(_SEPARATOR)[0]


def plan_changes(path: str, entry: SourceEntry, existing: Existing, is_copy: bool, overwrite: bool) -> Changes:
    """
    Return the changes that give a file the attributes of a source file with the same content.

    :param is_copy: whether the file was imported from that source file.
    :raises FileExistsError: an attribute has another value, which no import has set.
    """
    last = existing.version.partition(_SEPARATOR)[2] if is_copy else ""
    if entry.attributes is None:
        return Changes(entry.version + (last and _SEPARATOR + last))
    wanted = _flatten(content_type(path, entry), entry.attributes.headers)
    present = _flatten(existing.content_type, existing.headers)
    if _digest(wanted) == last:
        changes = {}
    elif _digest(present) == last and entry.attributes.is_complete:
        changes = dict.fromkeys(present, "") | wanted
    else:
        changes = _additions(path, entry.attributes, wanted, present, overwrite or _digest(present) == last)
    changes = {name: value for name, value in changes.items() if present.get(name) != value}
    # An incomplete reading of the source is no basis for the next comparison.
    digest = _digest(wanted) if entry.attributes.is_complete else last
    return Changes(entry.version + _SEPARATOR + digest, changes.pop(_TYPE, None), changes or None)


def _additions(
    path: str, attributes: Attributes, wanted: dict[str, str], present: dict[str, str], may_replace: bool
) -> dict[str, str]:
    """Return the attributes to set on a file that keeps its others."""
    is_generic = attributes.content_type in (None, DEFAULT_CONTENT_TYPE) and "content-type" not in wanted
    additions = {name: value for name, value in wanted.items() if name != _TYPE or not is_generic}
    conflicts = [name for name, value in additions.items() if present.get(name, value) != value]
    if _TYPE in conflicts and present[_TYPE] in (DEFAULT_CONTENT_TYPE, content_type_of(path)):
        conflicts.remove(_TYPE)  # nobody has chosen it
    if conflicts and not may_replace:
        raise FileExistsError(
            f"skipped because {path} has the same content, but another {', '.join(map(_label, conflicts))}; "
            "use --overwrite to take the source's"
        )
    return additions


def _label(name: str) -> str:
    return "content-type" if name == _TYPE else name.replace(ALL_TAGS, "tag ").replace(ALL_METADATA, "metadata ")


def _flatten(media_type: str | None, headers: dict[str, str] | None) -> dict[str, str]:
    """Return the attributes that an import sets, with the content type as one of them."""
    items = (headers or {}).items()
    found = {name: value for name, value in items if name in _NAMES or name.startswith((ALL_TAGS, ALL_METADATA))}
    return found | {_TYPE: media_type or DEFAULT_CONTENT_TYPE}


def _digest(attributes: dict[str, str]) -> str:
    return hashlib.sha256(msgspec.json.encode(sorted(attributes.items()))).hexdigest()[:12]
