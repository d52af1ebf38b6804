"""Validation of the JSON body of a PATCH request, and its translation into a file system request."""

import re
from contextlib import suppress
from typing import Annotated

from msgspec import UNSET, Struct, UnsetType

from callfs import paths
from callfs import permissions as access
from callfs.errors import BadRequest, NotADirectory, PermissionDenied
from callfs.fs.readers.previews import Reader
from callfs.fs.types import MoveRequest
from callfs.metadata import user_attributes
from callfs.metadata.commands import AttributeChanges
from callfs.model import Inode, Preconditions, Principal
from callfs.web.bodies import JsonBody, read_json
from callfs.web.messages import Request
from callfs.web.schemas import DateTime, documented
from callfs.web.semantics.representation import (
    MAX_CONTENT_TYPE_CHARACTERS,
    STORED_HEADERS,
    header_value,
    storable_content_type,
    storable_header,
)
from callfs.web.write_options import parse_mode, parse_mtime

_USER = re.compile(r"[A-Za-z0-9._@-]{1,64}")


class Change(JsonBody, frozen=True, kw_only=True):
    """
    The changes to apply. At least one is required.

    :param name: the new name within the same directory: one path segment.
    :param destination: the absolute path to move to. Mutually exclusive with name.
    :param backend: relocate the content to this backend.
    :param instance: relocate the content to this node.
    :param overwrite: replace a file, or an empty directory, at the destination.
    :param replace_directory: replace the directory at the destination, if there is one, whatever it contains. Its
        owner, grants, policy and links stay, and its content goes to the trash. The source must be a directory.
    :param create_parents: create missing parent directories of the destination.
    :param mode: octal digits.
    :param content_type: a media type.
    :param owner: administrators only.
    :param headers: stored headers such as Content-Encoding, by name. An empty string removes one.
    :param tags: new values by key. null removes a key, and other keys are unchanged. Files only.
    :param metadata: the user metadata, as for tags.
    """

    max_bytes = 1024 * 1024

    name: str | UnsetType = UNSET
    destination: str | UnsetType = UNSET
    backend: Annotated[str, documented(enum=["localfs", "s3", "erasure"])] | UnsetType = UNSET
    instance: str | UnsetType = UNSET
    overwrite: bool | UnsetType = UNSET
    replace_directory: bool | UnsetType = UNSET
    create_parents: bool | UnsetType = UNSET
    mode: Annotated[str, documented(pattern="^[0-7]{3,4}$", examples=["0644"])] | UnsetType = UNSET
    mtime: DateTime | UnsetType = UNSET
    content_type: Annotated[str, documented(maxLength=MAX_CONTENT_TYPE_CHARACTERS)] | UnsetType = UNSET
    owner: Annotated[str, documented(pattern=f"^{_USER.pattern}$")] | UnsetType = UNSET
    headers: dict[str, str] | UnsetType = UNSET
    tags: dict[str, str | None] = {}
    metadata: dict[str, str | None] = {}


class Changed(Struct):
    """
    The result of a change.

    :param path: the new canonical path.
    :param links_ended: the number of links to the replaced entry that no longer work, if there are any. With
        replace_directory, they are the links to the source.
    :param gains: the new readers after a move to another directory, if there are any. See /v1/readers/preview.
    :param loses: likewise, the former readers. They are also reported if a private entry is renamed over another.
    """

    path: str
    links_ended: int | UnsetType = UNSET
    gains: list[Reader] | UnsetType = UNSET
    loses: list[Reader] | UnsetType = UNSET


async def read_change(request: Request) -> Change:
    """Read the body of a PATCH request, and record its destination for the log."""
    change = await read_json(request, Change)
    with suppress(BadRequest):  # reported when the change is validated
        if change.name is not UNSET:
            request.audit.destination = paths.join(paths.parent(request.path), paths.valid_name(change.name))
        elif change.destination is not UNSET:
            request.audit.destination = paths.canonical(change.destination)
    return change


def move_request(
    change: Change,
    source: Inode,
    principal: Principal,
    *,
    overwrite: bool,
    directory_expected: bool,
    preconditions: Preconditions,
) -> MoveRequest:
    """
    Translate a PATCH body into a request to the file system.

    :param source: the inode that is currently at the path.
    :param overwrite: the value of the ``overwrite`` query parameter.
    :raises BadRequest: the change is invalid or has no effect.
    :raises callfs.errors.InvalidPath: the name or destination is invalid.
    :raises NotADirectory: the source is a file and the destination ends with a slash.
    :raises PermissionDenied: a user who is not an administrator specified ``owner``.
    """
    destination = _destination(change, source)
    attributes = _attributes(change, principal)
    instance = None if change.instance is UNSET else change.instance
    backend = None if change.backend is UNSET else change.backend
    relocates = backend is not None or instance is not None
    if destination == source.path and not relocates and not (attributes.any() and change.destination is UNSET):
        raise BadRequest("nothing to change: the file is already at that path and no other change was requested")
    if change.replace_directory is True and destination == source.path:
        raise BadRequest("replace_directory needs another name or destination")
    return MoveRequest(
        source=source.path,
        destination=destination,
        overwrite=overwrite or change.overwrite is True,
        replace_directory=change.replace_directory is True,
        create_parents=change.create_parents is True,
        directory_expected=directory_expected,
        attributes=attributes,
        preconditions=preconditions,
        backend=backend,
        instance=instance,
    )


def _destination(change: Change, source: Inode) -> str:
    if change.name is not UNSET and change.destination is not UNSET:
        raise BadRequest("specify either name or destination, not both")
    if change.name is not UNSET:
        return paths.join(paths.parent(source.path), paths.valid_name(change.name))
    if change.destination is UNSET:
        return source.path
    destination = paths.canonical(change.destination)
    if not change.destination.startswith("/"):
        raise BadRequest("destination must be an absolute path, beginning with a slash")
    if destination == paths.ROOT:
        raise BadRequest("the root can't be the destination of a move")
    if paths.indicates_directory(change.destination) and not source.is_directory:
        raise NotADirectory("the destination has a trailing slash, but the source is a file")
    return destination


def _attributes(change: Change, principal: Principal) -> AttributeChanges:
    of_user = user_attributes.to_headers(change.tags, change.metadata)
    return AttributeChanges(
        mode=None if change.mode is UNSET else parse_mode(change.mode),
        mtime=None if change.mtime is UNSET else parse_mtime(change.mtime),
        content_type=None if change.content_type is UNSET else _content_type(change.content_type),
        owner=None if change.owner is UNSET else _owner(change.owner, principal),
        headers=(of_user or None) if change.headers is UNSET else _headers(change.headers) | of_user,
    )


def _headers(changes: dict[str, str]) -> dict[str, str]:
    """Validate changes to the stored headers and key them by lowercase name. An empty value removes a header."""
    normalized = {name.lower(): value.strip() for name, value in changes.items()}
    if unknown := normalized.keys() - {name.lower() for name in STORED_HEADERS}:
        raise BadRequest(
            f"{', '.join(sorted(unknown))} cannot be stored with a file; the supported headers are "
            f"{', '.join(STORED_HEADERS)}"
        )
    return {name: storable_header(name, header_value(value)) for name, value in normalized.items()}


def _content_type(text: str) -> str:
    media_type = storable_content_type(text)
    if media_type is None:
        raise BadRequest('content_type must be a media type, for example "text/plain; charset=utf-8"')
    return media_type


def _owner(user: str, principal: Principal) -> str:
    if not access.may_change_owner(principal):
        raise PermissionDenied("only an administrator may change the owner")
    if _USER.fullmatch(user) is None:
        raise BadRequest("owner must be a user id: up to 64 letters, digits, and . _ @ -")
    return user
