"""The decisions for the commands of :mod:`callfs.metadata.buckets.versions`."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

import msgspec
from msgspec.structs import replace

from callfs import paths
from callfs.errors import BadRequest, Conflict, FileNotFound, PermissionDenied, PreconditionFailed
from callfs.grants import without_later_grants
from callfs.metadata.buckets.objects import bucket_of
from callfs.metadata.buckets.versioning import (
    VERSIONS,
    Mode,
    Period,
    Version,
    Versioning,
    access_as_live,
    directories_above,
    drop_version,
    lock_in,
    own_versioning,
    version_id_of,
    versioning_of,
    with_lock,
)
from callfs.metadata.buckets.versions import (
    Deleted,
    DeleteObject,
    SetVersionAttributes,
    SetVersioning,
    fingerprint,
)
from callfs.metadata.commands import Command, Move, Remove
from callfs.metadata.decisions.effects import ChangeInode, Decision, Effect
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.history.retention import demote_version, hidden_directory_effects
from callfs.metadata.decisions.history.tracking import record_fate
from callfs.metadata.decisions.history.versions import check_has_lock, find_record, item_chain, new_marker
from callfs.metadata.decisions.namespace.expiry import check_expired
from callfs.metadata.decisions.namespace.remove import remove
from callfs.metadata.decisions.namespace.rename import changed_headers, check_destination_locks, move_effects
from callfs.metadata.decisions.tree import changes
from callfs.metadata.decisions.tree.lookup import (
    PathLookup,
    already_exists_error,
    check_may_delete,
    check_may_manage,
    check_may_write,
    check_parents,
    existing_entry,
    resolve_path,
)
from callfs.metadata.decisions.tree.preconditions import check_preconditions
from callfs.metadata.decisions.tree.write_locks import check_locks
from callfs.metadata.feed import ChangeKind
from callfs.metadata.history.authors import actor_of
from callfs.metadata.history.items import Kind, index_name, retained_of
from callfs.metadata.history.lineage import document_id, lineage_of, with_lineage
from callfs.metadata.history.periods import with_new_period
from callfs.metadata.history.places import as_private_as_file
from callfs.metadata.quotas import charged_to, charged_user
from callfs.metadata.system_attributes import INHERITED_STORAGE, RETAINED, VERSIONING, with_attribute
from callfs.model import NO_PRECONDITIONS, Inode, Level
from callfs.permissions import OTHERS_MAY_READ, Access


def set_versioning(command: SetVersioning, facts: Facts) -> Decision:
    """Decide :class:`SetVersioning`."""
    access = existing_entry(facts, command.path, command.principal, directory_expected=True)
    bucket, old = access.inode, own_versioning(access.inode)
    if paths.depth(command.path) != 1:
        raise BadRequest(f"only a top-level directory can have versioning; {command.path} is not one")
    check_may_manage(access, facts, "versioning")
    new = old or Versioning(is_suspended=True)
    if command.is_suspended is not None:
        new = replace(new, is_suspended=command.is_suspended)
    if command.has_lock:
        if not (new.has_lock or command.principal.is_admin or command.managers_may_lock):
            raise PermissionDenied("only administrators may enable object lock; see s3.managers_may_lock")
        new = replace(new, has_lock=True, default=command.default)
    if new.has_lock and new.is_suspended:
        raise Conflict(f"object lock needs versioning to be enabled on {bucket.path}", s3_code="InvalidBucketState")
    changed = with_attribute(bucket, VERSIONING, msgspec.json.encode(new).decode())
    changed = replace(changed, ctime=command.at, generation=bucket.generation + 1)
    return Decision(None, (ChangeInode(changed), *hidden_directory_effects(facts, command.at)))


class _Target(NamedTuple):
    """
    A version or a marker that a principal can see.

    :param access: the access that the principal would have if it were live.
    :param file: the live file or the item. It is ``None`` for a marker.
    :param record: ``None`` for the live file.
    """

    access: Access
    file: Inode | None
    record: Version | None


def _find(facts: Facts, lookup: PathLookup, version_id: str | None) -> _Target | None:
    """Return a version of a path, by default the newest version or marker."""
    path, live = lookup.path, lookup.inode
    if live is not None and not live.is_directory and version_id in (None, version_id_of(live)):
        return _Target(lookup.access, live, None)
    if versioning_of(lookup.chain) is None:
        return None
    record = (
        next(iter(_newest(facts, path, 1)), None) if version_id is None else find_record(facts, path, version_id)
    )
    if record is None:
        return None
    principal = lookup.access.principal
    earlier = without_later_grants(principal, lookup.access.whole_chain, record.at)
    if (access := access_as_live(principal, earlier, record.as_inode())) is None:
        return None
    if earlier is not lookup.access.whole_chain and not access.may_delete():
        return None  # an earlier grant lets the principal see it, but must not fail a later deletion of the path
    return _Target(access, None if record.file is None else item_chain(facts, record)[-1], record)


def _newest(facts: Facts, path: str, limit: int) -> list[Version]:
    return [each.value for each in VERSIONS.scan(facts, index_name(path), limit)]


def delete_object(command: DeleteObject, facts: Facts) -> Decision:
    """Decide :class:`DeleteObject`."""
    lookup = resolve_path(facts, command.path, command.principal)
    bucket_of(lookup.access.whole_chain, command.path)
    target = _find(facts, lookup, command.version_id)
    if command.unchanged is not None and (target is None or command.unchanged != _state_of(target)):
        raise _changed(command)
    if command.reached_at is not None:
        check_expired(lookup.access, command.path, command.reached_at, facts)
    if target is None:
        _check_may_delete_missing(lookup)
    elif target.file is None or command.version_id is None:
        check_may_delete(target.access)
    if command.version_id is not None:
        if target is None:
            return Decision(Deleted(command.version_id))
        effects = _delete_version(command, target, lookup, facts)
        return Decision(Deleted(command.version_id, is_marker=target.file is None), tuple(effects))
    if target is not None and target.record is None:
        removal = remove(_removal(command), facts)
        return Decision(Deleted(removal.result.marker_id, removal.result.marker_id is not None), removal.effects)
    if versioning_of(lookup.chain) is None:
        return Decision(Deleted())
    if target is not None:
        _check_conditions(command, None)
    marker, marking = new_marker(facts, command.at, command.principal, lookup.chain, command.path)
    return Decision(Deleted(marker.id, is_marker=True), tuple(marking))


def _state_of(target: _Target) -> str | None:
    return fingerprint(target.file) if target.file else target.record.position if target.record else None


def _changed(command: DeleteObject) -> FileNotFound:
    return FileNotFound(f"the expired version of {command.path} has changed")


def _check_may_delete_missing(lookup: PathLookup) -> None:
    """Check that the principal could delete a file that they had created at the path."""
    parent = Access.along(lookup.access.principal, directories_above(lookup.chain, lookup.path))
    if not parent.may_change_new(lookup.path):
        raise parent.refusal(Level.WRITE, lookup.path, f"no permission to delete entries in {parent.inode.path}")


def _check_conditions(command: DeleteObject, file: Inode | None, ancestors: Sequence[Inode] = ()) -> None:
    if file is not None:
        check_preconditions(file, command.preconditions, ancestors)
    elif command.preconditions.if_match is not None:
        raise PreconditionFailed("If-Match failed: this version is a delete marker")


def _check_marker(command: DeleteObject, marker: Version) -> None:
    """Evaluate the size and time conditions for a delete marker, whose removal would bring an object back."""
    conditions = command.preconditions
    if conditions.if_size or conditions.if_modified_at not in (None, marker.at // 1_000_000 * 1_000_000):
        raise PreconditionFailed("this version is a delete marker with a different size or modification time")


def _removal(command: DeleteObject) -> Remove:
    return Remove(
        at=command.at,
        principal=command.principal,
        path=command.path,
        garbage_not_before_at=command.garbage_not_before_at,
        preconditions=command.preconditions,
    )


def _delete_version(command: DeleteObject, target: _Target, lookup: PathLookup, facts: Facts) -> Sequence[Effect]:
    access, file, record = target
    if versioning_of(lookup.chain) is None:
        return remove(_removal(command), facts).effects  # the ID null names the only version
    if file is not None:
        if not access.may_destroy(0):
            raise access.refusal(Level.MANAGE, command.path, f"deleting a version of {command.path} needs manage")
        _check_not_locked(command, file)
    _check_conditions(command, file, lookup.ancestors if record is None else ())
    if file is None and record is not None:
        _check_marker(command, record)
    is_live = lookup.inode is not None and not lookup.inode.is_directory
    if file is not None and record is not None:
        ancestors = directories_above(lookup.chain, command.path)
        return demote_version(facts, command.at, actor_of(command.principal), file, ancestors)
    if record is None:
        older = _newest(facts, command.path, 1)
        if older and older[0].file is not None:
            return _promote(command, older[0], lookup, facts)
        return remove(_removal(command), facts, deletes_version=True).effects
    newest, *older = _newest(facts, command.path, 2)
    if is_live or newest.position != record.position or not older:
        return drop_version(command.path, record.position)
    if command.unchanged is not None:
        raise _changed(command)
    if older[0].file is None:
        return drop_version(command.path, record.position)
    _check_not_from_before(command, older[0], lookup)
    return (*drop_version(command.path, record.position), *_promote(command, older[0], lookup, facts))


def _check_not_from_before(command: DeleteObject, version: Version, lookup: PathLookup) -> None:
    """Refuse to uncover a version that is older than the principal's grant, as a replaced null marker could."""
    chain = lookup.access.whole_chain
    if (earlier := without_later_grants(command.principal, chain, version.at)) is chain:
        return
    access = access_as_live(command.principal, earlier, version.as_inode())
    if access is None or not access.may_delete():
        raise PermissionDenied(f"restoring a version of {command.path} from before your grant needs manage")


def _check_not_locked(command: DeleteObject, file: Inode) -> None:
    lock = lock_in(file.headers)
    if lock.legal_hold:
        raise PermissionDenied(f"this version of {command.path} is protected by object lock: it has a legal hold")
    period = lock.period
    if period is not None and period.until > command.at and not _is_bypassed(period, command.bypass_governance):
        raise PermissionDenied(
            f"this version of {command.path} is protected by object lock: its retention period has not ended"
        )


def _is_bypassed(period: Period, bypass_governance: bool) -> bool:
    return bypass_governance and period.mode is Mode.GOVERNANCE


def _promote(command: DeleteObject, version: Version, lookup: PathLookup, facts: Facts) -> Sequence[Effect]:
    """Return the effects that put a noncurrent version at its path, and delete the file that is there."""
    check_parents(lookup)
    if lookup.inode is not None and lookup.inode.is_directory:
        raise already_exists_error(lookup.inode)
    *hidden, item = item_chain(facts, version)
    file = with_attribute(with_attribute(item, RETAINED, None), INHERITED_STORAGE, None)
    move = Move(
        at=command.at,
        principal=command.principal,
        source=item.path,
        destination=command.path,
        parent_ids=command.parent_ids,
        garbage_not_before_at=command.garbage_not_before_at,
        overwrite=True,
    )
    check_destination_locks(move, lookup, facts)
    file = with_new_period(file, version.at, command.at)
    file, fate = _as_successor(facts, file, item, lookup)
    _, effects = move_effects(move, file, hidden, lookup, facts, replaced_as=Kind.DELETED)
    return (*effects, *fate, *drop_version(version.path, version.position))


def _as_successor(facts: Facts, file: Inode, item: Inode, lookup: PathLookup) -> tuple[Inode, Sequence[Effect]]:
    """Return a promoted version with the privacy of its file, and the effects by which older ones follow it."""
    guarded = as_private_as_file(facts, item, is_promoted=True)
    if item.mode & OTHERS_MAY_READ and not guarded.mode & OTHERS_MAY_READ:
        file = charged_to(replace(file, mode=guarded.mode, owner=guarded.owner), charged_user(file))
    if (document := document_id(item, retained_of(item).file_id)) == item.id and file.mode == item.mode:
        return file, ()
    file = with_lineage(file, replace(lineage_of(file), document_id=document))
    return file, record_fate(document, replace(file, path=lookup.path), lookup.ancestors)


def set_version_attributes(command: SetVersionAttributes, facts: Facts) -> Decision:
    """Decide :class:`SetVersionAttributes`."""
    lookup = resolve_path(facts, command.path, command.principal)
    target = _find(facts, lookup, command.version_id)
    if target is None or target.file is None:
        raise FileNotFound(f"{command.path} has no such version")
    access, old, record = target.access, target.file, target.record
    check_may_write(access)
    new = replace(old, headers=changed_headers(old, command.headers or {}))
    if command.period is not msgspec.UNSET or command.legal_hold is not None:
        check_has_lock(versioning_of(lookup.chain))
        new = _with_changed_lock(command, new, access)
    new = replace(new, ctime=command.at, generation=old.generation + 1)
    if record is not None:
        return Decision(replace(new, path=command.path), (ChangeInode(new),))
    if command.headers is not None:
        check_locks(facts, lookup.chain, command.path, command.at, command.principal, NO_PRECONDITIONS)
    before, after = (old, lookup.ancestors), (new, lookup.ancestors)
    appends = changes.record(facts, ChangeKind.ATTRIBUTES, command.at, command.principal.user, before, after)
    return Decision(new, (ChangeInode(new), *appends))


def _with_changed_lock(command: SetVersionAttributes, file: Inode, access: Access) -> Inode:
    lock, is_manager = lock_in(file.headers), access.may_destroy(0)
    if command.legal_hold is not None:
        if lock.legal_hold and not command.legal_hold and not is_manager:
            raise access.refusal(Level.MANAGE, command.path, "releasing a legal hold needs manage")
        lock = replace(lock, legal_hold=command.legal_hold)
    if not isinstance(command.period, msgspec.UnsetType):
        old, new = lock.period, command.period
        if old is not None and old.until > command.at:
            is_extended = new is not None and new.mode is old.mode and new.until >= old.until
            if not is_extended and not _is_bypassed(old, command.bypass_governance and is_manager):
                raise PermissionDenied(
                    f"this version of {command.path} is protected by object lock, so its retention period can only "
                    "be extended"
                )
        lock = replace(lock, period=new)
    return with_lock(file, lock)


DECISIONS: Mapping[type[Command[Any]], Callable[[Any, Facts], Decision]] = {
    SetVersioning: set_versioning,
    DeleteObject: delete_object,
    SetVersionAttributes: set_version_attributes,
}
