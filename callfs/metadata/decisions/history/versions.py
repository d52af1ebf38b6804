"""
The effects by which every write, removal and restore in a versioned bucket adds a version or a delete marker.

A command locks its path, which also protects that path's range of records.
"""

import hashlib
from collections.abc import Sequence

from msgspec.structs import replace

from callfs.errors import BadRequest, Conflict, FileAlreadyExists, PermissionDenied
from callfs.metadata.buckets.versioning import (
    NO_LOCK,
    NULL,
    NULL_POSITIONS,
    NULL_SUFFIX,
    VERSIONS,
    ObjectLock,
    Version,
    Versioning,
    access_as_live,
    add_version,
    directories_above,
    drop_version,
    version_id_of,
    versioning_of,
    with_lock,
)
from callfs.metadata.decisions.effects import Effect
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.history.retention import current_position, demote_version
from callfs.metadata.history.authors import actor_of
from callfs.metadata.history.items import index_name
from callfs.metadata.records import key_part
from callfs.metadata.system_attributes import VERSION, with_attribute
from callfs.model import Inode, Principal


def find_record(facts: Facts, path: str, version_id: str) -> Version | None:
    """Return the record of a noncurrent version or a marker."""
    position = version_id
    if version_id == NULL:
        if (null := NULL_POSITIONS.get(facts, key_part(path))) is None:
            return None
        position = null.value
    record = VERSIONS.get(facts, index_name(path, position))
    return None if record is None else record.value


def item_chain(facts: Facts, version: Version) -> Sequence[Inode]:
    """Return the inodes that lead to a noncurrent version. Only a purge of lost content can remove it meanwhile."""
    chain = facts.chain(version.item_path)
    if chain[-1].path != version.item_path:
        raise Conflict(f"a version of {version.path} was removed concurrently; retry")
    return chain


def with_new_version(
    facts: Facts,
    at: int,
    principal: Principal,
    live: Sequence[Inode],
    file: Inode,
    lock: ObjectLock,
    may_replace: bool,
) -> tuple[Inode, Sequence[Effect]]:
    """
    Return a new or rewritten file with its version ID and object lock, and further effects.

    The caller retains the file that is being replaced.

    :param live: the existing inodes along the file's path.
    :param lock: the lock that the request specifies.
    :param may_replace: false for a request that only creates files, such as one through an upload link.
    """
    versioning = versioning_of(live)
    if lock is not NO_LOCK:
        check_has_lock(versioning)
    if versioning is None:
        return file, ()
    if versioning.is_suspended:
        if not may_replace and (null := find_record(facts, file.path, NULL)) is not None and null.file is not None:
            raise FileAlreadyExists(f"versioning is suspended, so this would replace a version of {file.path}")
        return with_attribute(file, VERSION, None), _drop_null_version(facts, at, principal, live, file.path)
    if lock.period is None and versioning.default is not None:
        lock = replace(lock, period=versioning.default.starting(at))
    position = _next_position(facts, at, live, file.path, f"{file.id} {file.content_id}")
    return with_lock(with_attribute(file, VERSION, position), lock), ()


def new_marker(
    facts: Facts, at: int, principal: Principal, live: Sequence[Inode], path: str
) -> tuple[Version, Sequence[Effect]]:
    """Return a delete marker for a path in a versioned bucket, and the effects that add it."""
    versioning, position = versioning_of(live), _next_position(facts, at, live, path, principal.user)
    assert versioning is not None
    if not versioning.is_suspended:
        marker = Version(path, position, at, principal.user)
        return marker, add_version(marker)
    marker = Version(path, position[:16] + NULL_SUFFIX, at, principal.user)
    return marker, (*_drop_null_version(facts, at, principal, live, path), *add_version(marker))


def check_has_lock(versioning: Versioning | None) -> None:
    """Refuse a request that needs object lock in a bucket without it."""
    if versioning is None or not versioning.has_lock:
        raise BadRequest("Bucket is missing Object Lock Configuration", s3_code="InvalidRequest")


def _next_position(facts: Facts, at: int, live: Sequence[Inode], path: str, salt: str) -> str:
    if live[-1].path == path and not live[-1].is_directory:
        newest = current_position(facts, live[-1])
    else:
        newest = next((each.value.position for each in VERSIONS.scan(facts, index_name(path), 1)), "0")
    # The time and the hash keep the ID of a deleted version from being used again.
    return f"{max(at, int(newest[:16], 16) + 1):016x}{hashlib.sha256(f'{at} {salt}'.encode()).hexdigest()[:16]}"


def _drop_null_version(
    facts: Facts, at: int, principal: Principal, live: Sequence[Inode], path: str
) -> Sequence[Effect]:
    """Return the effects that remove a noncurrent null version or a null marker, which a new one replaces."""
    is_current = live[-1].path == path and not live[-1].is_directory and version_id_of(live[-1]) == NULL
    if is_current or (null := find_record(facts, path, NULL)) is None:
        return ()
    access = access_as_live(principal, live, null.as_inode())
    if access is None or not access.may_delete():
        raise PermissionDenied(
            f"versioning is suspended, so this would replace a version of {path}; that needs write"
        )
    if null.file is None:
        return drop_version(path, null.position)
    item = item_chain(facts, null)[-1]
    return demote_version(facts, at, actor_of(principal), item, directories_above(live, path))
