"""
Decides how the attributes of a copy follow those in the source, if the content is the same.

The mark of a copy ends with a digest of the attributes that the source had at the last import. Comparing both sides
with it shows which of them has changed, so a repeated import does not undo what a user has set on the node. If both
have changed, the digest does not show who made a difference, so only additions on both sides can be merged.
"""

import hashlib
from typing import NamedTuple

import msgspec

from callfs.cli.importing.source import SourceEntry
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
    :param keeps_differences: whether it keeps attributes that differ from the source for an unknown reason.
    """

    version: str
    content_type: str | None = None
    headers: dict[str, str] | None = None
    keeps_differences: bool = False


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
    :raises FileExistsError: the attributes cannot be reconciled.
    """
    last = existing.version.partition(_SEPARATOR)[2] if is_copy else ""
    if (attributes := entry.attributes) is None:
        return Changes(entry.version + (last and _SEPARATOR + last))
    wanted = _flatten(content_type(path, entry), attributes.headers)
    present, digest = _flatten(existing.content_type, existing.headers), _digest(wanted)
    is_source_unchanged = digest == last
    if not attributes.is_complete:  # the source's tags are unknown, so those of the copy stay
        wanted |= {name: value for name, value in present.items() if name.startswith(ALL_TAGS)}
        digest = last if is_copy else digest
    differing = sorted(name for name in wanted | present if wanted.get(name) != present.get(name))
    shared = {name: value for name, value in wanted.items() if name not in differing}
    is_extended = _digest(shared) == last and not any(name in wanted and name in present for name in differing)
    if _digest(present) == last or is_extended:
        digest = _digest(wanted)
    if overwrite or _digest(present) == last or not differing:
        result = wanted
    elif is_source_unchanged:
        result, digest = present, last
    elif is_extended:
        result = present | wanted
    elif last:
        raise _conflict(path, differing)
    else:
        if attributes.content_type in (None, DEFAULT_CONTENT_TYPE) and "content-type" not in wanted:
            wanted[_TYPE] = present[_TYPE]  # nobody has chosen the source's type
        if is_copy:
            # Earlier versions stored no digest. The mark stays without one until both sides are equal.
            return Changes(entry.version, keeps_differences=wanted != present)
        result = _with_additions(path, wanted, present)
    changes = {name: result.get(name, "") for name in differing if result.get(name) != present.get(name)}
    version = entry.version + (digest and _SEPARATOR + digest)
    return Changes(version, changes.pop(_TYPE, None), changes or None, not last and result != wanted)


def _with_additions(path: str, wanted: dict[str, str], present: dict[str, str]) -> dict[str, str]:
    """Return the attributes of an entry that no import has made, with those of the source added."""
    conflicts = sorted(name for name, value in wanted.items() if present.get(name, value) != value)
    if _TYPE in conflicts and present[_TYPE] in (DEFAULT_CONTENT_TYPE, content_type_of(path)):
        conflicts.remove(_TYPE)  # nobody has chosen it
    if conflicts:
        raise _conflict(path, conflicts)
    return present | wanted


def _conflict(path: str, names: list[str]) -> FileExistsError:
    return FileExistsError(
        f"skipped because {path} differs from the source in its {', '.join(sorted(map(_label, names)))}; "
        "use --overwrite to replace all of its attributes with the source's"
    )


def _label(name: str) -> str:
    return "content-type" if name == _TYPE else name.replace(ALL_TAGS, "tag ").replace(ALL_METADATA, "metadata ")


def _flatten(media_type: str | None, headers: dict[str, str] | None) -> dict[str, str]:
    """Return the attributes that an import sets, with the content type as one of them."""
    items = (headers or {}).items()
    found = {name: value for name, value in items if name in _NAMES or name.startswith((ALL_TAGS, ALL_METADATA))}
    return found | {_TYPE: media_type or DEFAULT_CONTENT_TYPE}


def _digest(attributes: dict[str, str]) -> str:
    return hashlib.sha256(msgspec.json.encode(sorted(attributes.items()))).hexdigest()[:12]
