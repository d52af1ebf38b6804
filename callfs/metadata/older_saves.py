"""
Intents and editors' saves in a Raft cluster that still has members of format 4 or earlier.

Their commands cannot decide readers, so the proposing node reads the tree and decides beforehand. There are no
vacancies: a rename to a backup name marks the file, and the next file at the old name searches for that mark.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

from msgspec import UNSET
from msgspec.structs import replace

from callfs import paths
from callfs.errors import CallFSError, FileAlreadyExists, OutcomeUnknown, PreconditionFailed
from callfs.metadata.backup_names import becomes_backup, is_backup_of, is_temporary_name, stem
from callfs.metadata.commands import (
    AttributeChanges,
    Command,
    CreateDirectory,
    CreateFile,
    Move,
    PutFile,
    Remove,
    Written,
)
from callfs.metadata.decisions.namespace.readers import Predecessor, Readers, Relation, decide_readers
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.system_attributes import RENAMED_FROM
from callfs.metadata.vacancies import REFILL_TIME, VACANCIES, vacancy_name
from callfs.model import DIRECTORY_MODE, FILE_MODE, Inode, Level, Preconditions, Principal
from callfs.permissions import Access, owns
from callfs.sharing import Intent, closed

Apply = Callable[[Command[Any]], Awaitable[Any]]

_NEARBY_ENTRIES = 8
_PAGE_SIZE = 1000
_MAX_PAGES = 10
_MAX_MOVE_RETRIES = 7


def without_intent(command: Command[Any]) -> Command[Any]:
    """Return a command without its intent and without its part in a save. Its mode must already reflect them."""
    match command:
        case CreateFile() | PutFile() | Move() if command.readers is not None or command.save_began is not None:
            return replace(command, readers=None, save_began=None)
        case CreateDirectory() if command.readers is not UNSET:
            return replace(command, readers=UNSET)
        case Remove() if command.is_save is not UNSET:
            return replace(command, is_save=UNSET)
    return command


async def apply_by_older_rules(store: IMetadataStore, command: Command[Any], apply: Apply) -> Any:
    """Apply a command as one or more that have no intent."""
    if without_intent(command) is command:
        return await apply(command)
    if isinstance(command, CreateFile | PutFile):
        return await _write(store, command, apply)
    if isinstance(command, Move) and command.source != command.destination:
        return await _move(store, command, apply)
    if isinstance(command, CreateDirectory) and command.readers is not Intent.KEEP:
        command = replace(command, mode=closed(DIRECTORY_MODE if command.mode is UNSET else command.mode))
    return await apply(without_intent(command))


async def apply_after_upgrade(store: IMetadataStore, command: CreateFile | PutFile | Move, apply: Apply) -> Any:
    """Apply a step of a save whose other steps may follow the older rules, just after an upgrade."""
    principal, path = command.principal, command.destination if isinstance(command, Move) else command.path
    parent = (await store.get_chain(path))[-1]
    if parent.path == paths.parent(path):
        vacancy = await VACANCIES.read(store, vacancy_name(parent.id, paths.name(path), principal.user))
        if vacancy is None and await _backup_for(store, command) is not None:
            return await apply_by_older_rules(store, command, apply)
    if (
        isinstance(command, Move)
        and command.source != path
        and (source := await store.get(command.source)) is not None
    ):
        command = replace(command, attributes=_with_marker(command, source))
    return await apply(command)


async def _write(store: IMetadataStore, command: CreateFile | PutFile, apply: Apply) -> Written:
    principal, path, conditions = command.principal, command.path, command.preconditions
    source = Readers(FILE_MODE if command.mode is None else command.mode, principal.user)
    if command.readers not in (None, Intent.KEEP):
        access = Access.along(principal, await store.get_chain(path))
        if isinstance(command, PutFile) and access.level_at(path) and not access.inode.is_directory:
            return await _overwrite(command, access, source, apply)
        if isinstance(command, PutFile):  # a file that another client creates meanwhile would keep its mode
            command = replace(command, preconditions=replace(conditions, if_none_match=("*",)))
    backup, predecessor = await _backup_for(store, command), None
    if backup is not None:
        predecessor = Predecessor(backup.mode, backup.owner, Relation.SAVE)
        command = replace(command, succeeds=backup.id)
    readers = decide_readers(principal, (), path, command.readers, source, predecessor)
    if readers.mode != source.mode:
        command = replace(command, mode=readers.mode)
    written: Written = await apply(without_intent(command))
    if backup is None or readers.owner == written.inode.owner or not owns(principal, backup.owner):
        return written
    unchanged = Preconditions((written.inode.etag or "",), lock_tokens=conditions.lock_tokens)
    try:
        moved = await apply(_change(command, AttributeChanges(owner=readers.owner), unchanged))
    except CallFSError as error:
        # Any other error would make the caller delete the content, which is published.
        raise OutcomeUnknown(f"{path} was saved, but not returned to {backup.owner}: {error.message}") from error
    return replace(written, inode=moved.inode)


async def _overwrite(command: PutFile, access: Access, source: Readers, apply: Apply) -> Written:
    file, conditions = access.inode, command.preconditions
    predecessor = Predecessor(file.mode, file.owner, Relation.OVERWRITE)
    mode = decide_readers(
        command.principal, access.chain[:-1], file.path, command.readers, source, predecessor
    ).mode
    same_file = replace(conditions, if_match=conditions.if_match or (file.etag or "",))
    if closes := mode != file.mode:
        await apply(_change(command, AttributeChanges(mode=mode), replace(same_file, inside=None)))
    try:
        written: Written = await apply(without_intent(replace(command, preconditions=same_file)))
    except CallFSError as error:
        # The mode is not restored, because another write of private content may rely on it by now.
        if closes:
            error.message += f"; {file.path} was made private for this write, and stays private"
        raise
    return replace(written, was_closed=closes)


def _change(write: CreateFile | PutFile, changes: AttributeChanges, conditions: Preconditions) -> Move:
    return Move(
        at=write.at,
        principal=write.principal,
        source=write.path,
        destination=write.path,
        parent_ids=write.parent_ids,
        garbage_not_before_at=write.at,
        attributes=changes,
        preconditions=conditions,
        succeeds=write.succeeds,
    )


async def _move(store: IMetadataStore, command: Move, apply: Apply) -> Any:
    if command.save_began is None and command.readers is Intent.KEEP and not command.overwrite:
        return await apply(without_intent(command))
    for _ in range(_MAX_MOVE_RETRIES if command.overwrite else 0):
        with suppress(FileAlreadyExists, PreconditionFailed):  # another client has changed the destination
            return await apply(without_intent(await _decided_move(store, command)))
    return await apply(without_intent(await _decided_move(store, command)))


async def _decided_move(store: IMetadataStore, command: Move) -> Move:
    """Return a move with the attributes and the predecessor that its source has at the destination."""
    if (inode := await store.get(command.source)) is None:
        return command
    replaced, changes = await store.get(command.destination), command.attributes
    source = Readers(inode.mode if changes.mode is None else changes.mode, inode.owner)
    if replaced is None:
        command = replace(command, overwrite=False)
    elif command.overwrite and replaced.etag is not None and command.destination_if_match is None:
        command = replace(command, destination_if_match=(replaced.etag,))
    old = replaced or await _backup_for(store, command)
    if old is None or old.id == inode.id:
        predecessor = None
    elif command.save_began is None:
        is_own_file = not old.is_directory and owns(command.principal, old.owner)
        keeps_privacy = is_own_file and changes.mode is None and store.enforces_mode
        predecessor = Predecessor(old.mode, inode.owner, Relation.NAMESAKE) if keeps_privacy else None
    elif inode.is_directory or old.is_directory or (replaced and is_backup_of(old.path, inode.path)):
        predecessor = None if replaced is None else Predecessor(old.mode, inode.owner, Relation.NAMESAKE)
    else:
        predecessor = Predecessor(old.mode, old.owner, Relation.SAVE, passes_mode=True)
        command = replace(command, succeeds=old.id)
    readers = decide_readers(command.principal, (), command.destination, command.readers, source, predecessor)
    if command.succeeds is None and command.save_began is not None:
        changes = _with_marker(command, inode)
    if readers.mode != source.mode:  # repeating the mode would undo a concurrent change
        changes = replace(changes, mode=readers.mode)
    if readers.owner != source.owner and owns(command.principal, source.owner):
        changes = replace(changes, owner=readers.owner)
    return replace(command, attributes=changes)


def _with_marker(command: Move, source: Inode) -> AttributeChanges:
    """Return the attributes of a move, with the change that records whether it makes the file a backup."""
    if not source.is_directory and becomes_backup(source.path, command.destination):
        marker = f"{command.at} {_rename_key(command.principal, source, paths.name(source.path))}"
    elif RENAMED_FROM in (source.headers or {}):
        marker = ""
    else:
        return command.attributes
    return replace(command.attributes, headers={**(command.attributes.headers or {}), RENAMED_FROM: marker})


async def _backup_for(store: IMetadataStore, command: CreateFile | PutFile | Move) -> Inode | None:
    if command.save_began is None:
        return None
    if isinstance(command, Move):
        search_all = is_temporary_name(paths.name(command.source))
        return await find_backup(store, command.principal, command.destination, command.at, search_all)
    return await find_backup(store, command.principal, command.path, command.save_began)


async def find_backup(
    store: IMetadataStore, principal: Principal, path: str, at: int, search_all: bool = False
) -> Inode | None:
    """
    Return the file that the principal renamed from ``path`` just before a time, if the path is still free.

    :param search_all: whether to search the whole directory, instead of the names with the same stem.
    """
    parent, since = await store.get(paths.parent(path)), at - REFILL_TIME
    if parent is None or not parent.is_directory or parent.ctime < since:
        return None
    prefix, limit = ("", _PAGE_SIZE) if search_all else (stem(path), _NEARBY_ENTRIES)
    after = prefix
    found: list[tuple[int, Inode]] = []
    for _ in range(_MAX_PAGES):
        entries = await store.list_children(parent.id, after, limit)
        for entry in entries:
            renamed_at, _, key = (entry.headers or {}).get(RENAMED_FROM, "").partition(" ")
            if key == _rename_key(principal, entry, paths.name(path)) and int(renamed_at) >= since:
                found.append((int(renamed_at), entry))
        if len(entries) < limit or not paths.name(entries[-1].path).startswith(prefix):
            break
        after = paths.name(entries[-1].path)
    if not found or await store.get(path) is not None:
        return None
    backup = max(found, key=lambda each: each[0])[1]
    access = Access.along(principal, await store.get_chain(backup.path), store.enforces_mode)
    return backup if access.level_at(backup.path) >= Level.WRITE else None


def _rename_key(principal: Principal, file: Inode, previous_name: str) -> str:
    """Identify a rename, so that it does not apply to another user, a copy of the file, or another directory."""
    return f"{principal.user} {file.id} {file.parent_id} {previous_name}"
