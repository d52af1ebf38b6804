"""The effects that move a deleted entry, or the old content of a file, into the history or among the versions."""

from collections.abc import Sequence

from msgspec.structs import replace

from callfs import paths
from callfs.metadata.buckets.times import object_time
from callfs.metadata.buckets.versioning import (
    NULL,
    VERSIONS,
    Version,
    add_version,
    drop_version,
    outlives_replacement,
    position_of,
    version_id_of,
)
from callfs.metadata.decisions.effects import AddInode, ChangeInode, Effect, MoveTree
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.placement.goals import moved_goals, with_current_goal
from callfs.metadata.decisions.placement.index import reindex
from callfs.metadata.decisions.tree import changes
from callfs.metadata.decisions.tree.lookup import new_directory
from callfs.metadata.feed import ChangeKind
from callfs.metadata.history.authors import Actor
from callfs.metadata.history.items import (
    FIRM_PATH,
    HIDDEN_DIRECTORIES,
    HISTORY_PATH,
    MAX_ANCESTORS,
    Kind,
    Retained,
    index_item,
    index_name,
    retained_of,
    unindex_item,
    version_of,
)
from callfs.metadata.history.lineage import SAVE_SECONDS, Backup, Lineage, lineage_of, with_lineage
from callfs.metadata.history.periods import NEVER, with_inherited_gaps, with_new_period
from callfs.metadata.history.policy import SECOND, Rule, rule_of
from callfs.metadata.history.traces import Cause, add_trace
from callfs.metadata.storage.policy import NO_POLICY, policy_of, with_policy
from callfs.metadata.storage.topology import NO_TOPOLOGY, topology_of
from callfs.metadata.system_attributes import (
    INHERITED_STORAGE,
    NONCURRENT_SINCE,
    OUTDATED,
    RETAINED,
    STORED,
    Trait,
    names_with,
    with_attribute,
)
from callfs.model import FIRM_ID, HISTORY_ID, Inode
from callfs.permissions import OTHERS_MAY_READ

_LISTED = names_with(Trait.LISTED)
_NOT_IN_VERSIONS = names_with(Trait.NEVER_RETAINED)
_NOT_IN_OUTDATED = names_with(Trait.NOT_IN_OUTDATED)
_NOT_IN_OTHER_ITEMS = _NOT_IN_VERSIONS + names_with(Trait.RETAINED_ONLY_IN_VERSION)


def retain_entry(
    facts: Facts, at: int, actor: Actor, chain: Sequence[Inode], kind: Kind, min_keep: int = 0
) -> tuple[Inode | None, list[Effect]]:
    """
    Return the item and the effects that retain the last inode of a chain, or nothing if no policy asks for it.

    The caller must still end its locks, and update its parent.
    """
    inode, ancestors, rule = chain[-1], chain[:-1], rule_of(chain, at)
    if min_keep > rule.keep and not rule.is_firm:
        rule = rule._replace(keep=min_keep)
    # Without a keep, a tree expires immediately. The expiry job spares the subdirectories that have their own.
    if (
        kind is not Kind.VERSION
        and not rule.keep
        and not (inode.is_directory and facts.has_children(inode.id) and has_hidden_directories(facts))
    ):
        return None, []
    updated, goal_effects = moved_goals(facts, inode, ancestors, ancestors, at)
    if (backup := _superseded(inode, kind, at)) is None:
        item, index = _as_item(facts, updated, inode.id, ancestors, rule, kind, at, actor)
    else:
        item, index = _backup_as_version(facts, (*ancestors, updated), backup, rule, at, actor)
    return item, [
        *([MoveTree(inode.path, item.path)] if inode.is_directory else []),
        ChangeInode(item),
        *goal_effects,
        *index,
        *changes.record(facts, ChangeKind.MOVE, at, actor.user, (inode, ancestors), (item, ())),
    ]


def deleted_as_version(
    facts: Facts, at: int, actor: Actor, item: Inode, former: Inode, ancestors: Sequence[Inode]
) -> list[Effect]:
    """
    Return the effects that turn a file that was deleted during a save into the version that the save replaced.

    :param former: the item with the path from which it was deleted. It is a backup if it had been renamed.
    """
    retained, rule = retained_of(item), rule_of(ancestors, at)
    keep = max(rule.keep, (retained.expires_at - retained.at) // SECOND)
    rule = Rule(keep, overwrites=True, is_firm=rule.is_firm or item.parent_id == FIRM_ID)
    if (backup := _superseded(former, Kind.DELETED, at)) is None:
        version, index = _as_item(facts, former, item.id, ancestors, rule, Kind.OVERWRITTEN, at, actor)
    else:
        version, index = _backup_as_version(facts, (*ancestors, former), backup, rule, at, actor)
    moved = changes.record(facts, ChangeKind.MOVE, at, actor.user, (item, ()), (version, ()))
    return [ChangeInode(version), *unindex_item(item), *index, *moved]


def is_superseded(file: Inode, at: int) -> bool:
    """Return whether a file is an editor's backup that becomes a version if it is deleted now."""
    return _superseded(file, Kind.DELETED, at) is not None


def _superseded(inode: Inode, kind: Kind, at: int) -> Backup | None:
    """Return the state of an editor's backup, if the editor is now deleting it or replacing it with the next."""
    backup = lineage_of(inode).backup
    if backup is None or backup.content_id != inode.content_id:
        return None
    is_editor = kind is Kind.REPLACED or (kind is Kind.DELETED and at < backup.at + SAVE_SECONDS * SECOND)
    return backup if is_editor else None


def _backup_as_version(
    facts: Facts, chain: Sequence[Inode], backup: Backup, rule: Rule, at: int, actor: Actor
) -> tuple[Inode, Sequence[Effect]]:
    """Return the item for an editor's backup, as if the save had overwritten its content."""
    file, lineage = chain[-1], lineage_of(chain[-1])
    named = replace(backup, name=paths.name(file.path))
    version = with_lineage(file, Lineage(lineage.earlier_stay, None, lineage.paths, backup.document_id, named))
    version = replace(version, path=paths.join(paths.parent(file.path), backup.name))
    longer = rule._replace(keep=rule.keep - (backup.at - at) // SECOND)  # the period starts only now
    item, index = _as_item(facts, version, file.id, chain[:-1], longer, Kind.OVERWRITTEN, backup.at, actor)
    retained = retained_at(chain, Kind.DELETED, at, actor, retained_of(item).expires_at)
    return item, (*index, *add_trace(Cause.MOVED, at, file, retained))


def retain_content(
    facts: Facts, at: int, actor: Actor, chain: Sequence[Inode], rule: Rule, inode_id: str
) -> tuple[Inode, list[Effect]]:
    """
    Return the item that takes over the content of the last inode of a chain, and the effects that index it.

    :param inode_id: the item's ID.
    """
    file, ancestors = chain[-1], chain[:-1]
    if file.headers and STORED in file.headers and (topology := topology_of(chain[0])) is not NO_TOPOLOGY:
        file = with_current_goal(file, policy_of(ancestors), topology, at)
    kind = Kind.VERSION if outlives_replacement(ancestors, file) else Kind.OVERWRITTEN
    item, index = _as_item(facts, file, inode_id, ancestors, rule, kind, at, actor)
    return item, [
        *index,
        *reindex(None, item),
        *changes.record(facts, ChangeKind.CREATE, at, actor.user, None, (item, ())),
    ]


def new_item(facts: Facts, chain: Sequence[Inode], rule: Rule, actor: Actor) -> Inode:
    """Return the new file at the end of a chain as an item that its owner deleted as they created it."""
    file = chain[-1]
    return _as_item(facts, file, file.id, chain[:-1], rule, Kind.DELETED, file.created_at, actor)[0]


def demote_version(facts: Facts, at: int, actor: Actor, item: Inode, ancestors: Sequence[Inode]) -> list[Effect]:
    """Return the effects that turn a noncurrent version into a deleted file. Without a ``keep``, it has expired."""
    retained = retained_of(item)
    former = replace(item, id=retained.file_id, path=retained.path)
    former = with_new_period(former, retained.at, at)  # it has not been the content of its path since then
    former = with_attribute(former, NONCURRENT_SINCE, str(retained.at))
    deleted, index = _as_item(facts, former, item.id, ancestors, rule_of(ancestors, at), Kind.DELETED, at, actor)
    moved = changes.record(facts, ChangeKind.MOVE, at, actor.user, (item, ()), (deleted, ()))
    return [ChangeInode(deleted), *drop_version(retained.path, retained.position), *index, *moved]


def current_position(facts: Facts, file: Inode) -> str:
    """Return the position of a live file among the versions of its path."""
    newest = VERSIONS.scan(facts, index_name(file.path), 1) if version_id_of(file) == NULL else ()
    return position_of(file, newest[0].value if newest else None)


def has_hidden_directories(facts: Facts) -> bool:
    """Return whether the store has ever had a ``keep``, a versioned bucket or a multipart upload."""
    return len(facts.chain(HISTORY_PATH)) > 1


def _as_item(
    facts: Facts,
    inode: Inode,
    inode_id: str,
    ancestors: Sequence[Inode],
    rule: Rule,
    kind: Kind,
    at: int,
    actor: Actor,
) -> tuple[Inode, Sequence[Effect]]:
    retained = retained_at((*ancestors, inode), kind, at, actor, at + rule.keep * SECOND)
    headers = dict(with_inherited_gaps(inode, ancestors).headers or ())
    if kind is Kind.VERSION:
        retained = replace(retained, expires_at=NEVER, position=current_position(facts, inode))
    for name in _NOT_IN_VERSIONS if kind is Kind.VERSION else _NOT_IN_OTHER_ITEMS:
        headers.pop(name, None)
    for name in _NOT_IN_OUTDATED if OUTDATED in headers else ():
        headers.pop(name, None)
    is_firm = rule.is_firm or kind is Kind.VERSION
    item = replace(
        inode,
        id=inode_id,
        path=paths.join(FIRM_PATH if is_firm else HISTORY_PATH, version_of(inode_id, at)),
        parent_id=FIRM_ID if is_firm else HISTORY_ID,
        generation=inode.generation + 1,
        headers=headers | {RETAINED: retained.encode()},
    )
    if (storage := policy_of(ancestors[1:])) is not NO_POLICY:
        item = with_policy(item, storage, INHERITED_STORAGE)
    if kind is not Kind.VERSION:
        return item, index_item(item, retained)
    listed = replace(item, path=inode.path, headers={name: headers[name] for name in _LISTED if name in headers})
    if version_id_of(inode) == NULL:  # the record lacks the attributes that the time of this version comes from
        listed = replace(listed, created_at=object_time(item))
    return item, add_version(Version(inode.path, retained.position, at, inode.owner, listed))


def retained_at(chain: Sequence[Inode], kind: Kind, at: int, actor: Actor, expires_at: int) -> Retained:
    """Return the description of the last inode of a chain as it leaves its path."""
    inode, ancestors = chain[-1], chain[:-1]
    ids = tuple([each.id for each in ancestors[1 : MAX_ANCESTORS + 1]])
    return Retained(
        inode.path,
        kind,
        at,
        actor.user,
        expires_at,
        inode.id,
        ids,
        _closed(ancestors),
        credential=actor.credential,
        is_application=actor.is_application,
    )


def retained_inside(hidden: Sequence[Inode]) -> Retained:
    """
    Return the description that an entry of a retained tree would have if it had been retained by itself.

    :param hidden: the item, followed by the inodes down to the entry.
    """
    retained, (*inner, inode) = retained_of(hidden[0]), hidden
    if not inner:
        return retained
    depths = enumerate(inner, paths.depth(retained.path))
    closed = [(depth, each.owner) for depth, each in depths if not each.mode & OTHERS_MAY_READ]
    return replace(
        retained,
        path=retained.path + inode.path.removeprefix(hidden[0].path),
        file_id=inode.id,
        ancestor_ids=(*retained.ancestor_ids, *(each.id for each in inner))[:MAX_ANCESTORS],
        closed=(*retained.closed, *closed),
        is_partial=False,
    )


def _closed(ancestors: Sequence[Inode]) -> tuple[tuple[int, str], ...]:
    """Return the closed ancestors. Of those that are too deep to be recorded, one per owner is enough."""
    found: list[tuple[int, str]] = []
    for depth, each in enumerate(ancestors):
        if each.mode & OTHERS_MAY_READ or not depth:
            continue
        if not any(other > MAX_ANCESTORS and owner == each.owner for other, owner in found):
            found.append((depth, each.owner))
    return tuple(found)


def hidden_directory_effects(facts: Facts, at: int) -> list[Effect]:
    """Return the effects that create the hidden directories, unless they exist."""
    root, *found = facts.chain(HISTORY_PATH)
    directories = {} if found else HIDDEN_DIRECTORIES
    return [
        AddInode(new_directory(path, inode_id, root.id, root.owner, at)) for path, inode_id in directories.items()
    ]
