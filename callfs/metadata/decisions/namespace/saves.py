"""
Recognizes an editor's save by path, user and time; see :mod:`callfs.metadata.vacancies`.

================================================  =========================================================
Sequence                                          The new file is
================================================  =========================================================
Upload, delete, rename                            a save
Rename aside; refill and delete, in either order  a namesake while both files exist, and then a save
Rename to a backup name, refill                   a save, although the backup stays
Delete, upload                                    an upload
Any of these, but slowly or without ``write``     a namesake
================================================  =========================================================

:mod:`callfs.metadata.decisions.namespace.readers` says what each of them inherits.
"""

from collections.abc import Sequence
from typing import NamedTuple

from msgspec.structs import replace

from callfs import paths
from callfs.metadata.backup_names import becomes_backup, is_backup_of, is_temporary_name, stem
from callfs.metadata.buckets.versioning import versioning_of
from callfs.metadata.decisions.effects import ChangeInode, Effect
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.history.retention import is_superseded
from callfs.metadata.decisions.history.tracking import as_backup, join_document
from callfs.metadata.decisions.namespace.readers import Predecessor, Readers, Relation, decide_readers
from callfs.metadata.decisions.namespace.succession import Succession, moved_links, succeed, with_readers
from callfs.metadata.decisions.tree import changes
from callfs.metadata.decisions.tree.foreign_entries import ForeignEntries
from callfs.metadata.feed import ChangeKind
from callfs.metadata.history.authors import actor_of
from callfs.metadata.history.items import ITEM_DEPTH, Kind, retained_of
from callfs.metadata.history.lineage import FATES, document_id, lineage_of, stay_of
from callfs.metadata.history.places import Lookups
from callfs.metadata.records import Stored
from callfs.metadata.vacancies import LIFETIME, REFILL_TIME, SAVE_TIME, VACANCIES, Vacancy, spelled, vacancy_name
from callfs.model import Inode, Level, Principal
from callfs.permissions import Access, owns
from callfs.sharing import Intent, is_private


class Vacated(NamedTuple):
    """
    A vacancy that has not been filled.

    :param old: the file that left, wherever it is now, unless it has been destroyed.
    :param mode: the mode from which a successor inherits.
    :param is_aside: whether that file is in the same directory, under the name that it got when it left.
    :param is_backup: whether that is the name of a backup.
    """

    record: Stored[Vacancy]
    old: Inode | None
    mode: int
    is_aside: bool
    is_backup: bool


class Arrival(NamedTuple):
    """
    A file that takes a free name.

    :param file: the file with its own mode and owner. A moved file still has its old path.
    :param began: when its upload began.
    """

    file: Inode
    path: str
    began: int
    intent: Intent | None


def vacancy_at(lookups: Lookups, user: str, directory_id: str, name: str) -> Stored[Vacancy] | None:
    """Return a user's record for a name in a directory."""
    return VACANCIES.get(lookups, vacancy_name(directory_id, name, user))


def vacate(facts: Facts, at: int, access: Access, is_deleted: bool) -> Sequence[Effect]:
    """Return the effects that record that an entry leaves its name, if it is a file that the user may write."""
    file = access.inode
    if file.is_directory or access.level < Level.WRITE:
        return ()
    name = vacancy_name(file.parent_id, paths.name(file.path), access.principal.user)
    vacancy = Vacancy(at, file.id, file.content_id, file.mode, file.owner, is_deleted)
    return VACANCIES.put(name, spelled(vacancy, paths.name(file.path)))


def withhold(at: int, user: str, replaced: Inode, successor: Inode) -> Sequence[Effect]:
    """Return the effects that let a private file inherit from the one that it replaces, if it is opened soon."""
    vacancy = Vacancy(at, replaced.id, replaced.content_id, replaced.mode, replaced.owner, True, successor.id)
    name = vacancy_name(replaced.parent_id, paths.name(replaced.path), user)
    return VACANCIES.put(name, replace(vacancy, is_withheld=True))


def is_young(file: Inode, at: int) -> bool:
    """Return whether a file is new enough to be an editor's temporary file. A recent save does not make it so."""
    return at < min(file.created_at, stay_of(file).document_since) + SAVE_TIME


def find_vacated(lookups: Lookups, user: str, directory_id: str, path: str, at: int) -> Vacated | None:
    """Return the vacancy that a user's new file at a free path would fill."""
    record = vacancy_at(lookups, user, directory_id, paths.name(path))
    if record is None or record.value.successor_id is not None or at >= record.value.at + LIFETIME:
        return None
    vacancy, old = record.value, lookups.inode(record.value.inode_id)
    if old is None or vacancy.is_deleted:
        return Vacated(record, old, vacancy.mode, is_aside=False, is_backup=False)
    is_aside = old.parent_id == directory_id and _was_set_aside(old, record, user, directory_id)
    is_backup = is_aside and becomes_backup(path, old.path)
    mode = vacancy.mode
    if is_backup and old.ctime > vacancy.at:
        mode = old.mode
    elif not is_private(old.mode) and vacancy.at < old.created_at + SAVE_TIME:
        mode = old.mode  # a temporary name must not keep closing a document that has been shared since
    return Vacated(record, old, mode, is_aside, is_backup)


def fill_vacancy(
    facts: Facts, at: int, principal: Principal, ancestors: Sequence[Inode], arrival: Arrival
) -> Succession | None:
    """
    Return what a file inherits at a free name, or ``None`` if it succeeds no other.

    :param ancestors: all ancestors of the name.
    """
    file, path = arrival.file, arrival.path
    is_moved = file.path != path
    vacated = find_vacated(facts, principal.user, ancestors[-1].id, path, at if is_moved else arrival.began)
    if vacated is None:
        return None
    record, old, vacancy = vacated.record, vacated.old, vacated.record.value
    source = Readers(file.mode, file.owner)
    if vacancy.inode_id == file.id:
        return Succession(decide_readers(principal, ancestors, path, arrival.intent, source), (record.delete(),))
    may_inherit = _is_prompt(vacancy, arrival, at) and _may_inherit(principal, ancestors, arrival, vacated)
    if is_moved and not _may_succeed(principal, arrival, vacated, at, may_inherit):
        return None
    relation, effects = Relation.NAMESAKE, list[Effect]()
    if may_inherit:
        if old is not None and old.path.startswith(paths.ROOT):
            facts.lock(old.path)
        relation, effects = _relation(facts, principal.user, ancestors[-1].id, arrival, vacated)
    is_pending = may_inherit and vacated.is_aside and relation is Relation.NAMESAKE
    predecessor = Predecessor(vacated.mode, vacancy.owner, relation, is_moved and may_inherit and vacated.is_backup)
    is_secret = arrival.intent is Intent.PRIVATE or (is_moved and is_private(file.mode))
    if is_secret and relation is not Relation.SAVE and file.owner != vacancy.owner:
        predecessor = Predecessor(vacated.mode, file.owner, Relation.NAMESAKE)  # the old owner must not read it
    readers = decide_readers(principal, ancestors, path, arrival.intent, source, predecessor)
    is_withheld = relation is Relation.SAVE and not readers.gets_links
    filled = replace(vacancy, successor_id=file.id, filled_at=at if is_pending else 0, is_withheld=is_withheld)
    effects.append(record.replace(filled))
    return Succession(readers, effects, vacancy.inode_id, old, vacancy.at, is_young(file, at))


def _is_prompt(vacancy: Vacancy, arrival: Arrival, at: int) -> bool:
    """Return whether a name was refilled in time. The duration of an upload does not count."""
    deadline = vacancy.at + REFILL_TIME
    if at <= deadline:
        return True
    return vacancy.at <= arrival.began <= deadline and at <= arrival.file.ctime + REFILL_TIME


def _may_inherit(principal: Principal, ancestors: Sequence[Inode], arrival: Arrival, vacated: Vacated) -> bool:
    """Return whether the principal could have overwritten the old file. Their key may be another one by now."""
    if arrival.file.path != arrival.path and is_backup_of(arrival.path, arrival.file.path):
        return False  # a file that takes the name of its previous backup has its own owner and links
    former = replace(arrival.file, path=arrival.path, mode=vacated.mode, owner=vacated.record.value.owner)
    may_write = Access.along(principal, (*ancestors, former)).level_at(former.path) >= Level.WRITE
    return may_write and versioning_of(ancestors) is None


def _may_succeed(principal: Principal, arrival: Arrival, vacated: Vacated, at: int, may_inherit: bool) -> bool:
    """Return whether a moved file can be a successor. Established files can swap their names."""
    file, old = arrival.file, vacated.old
    if may_inherit and vacated.is_backup and old is not None:
        has_same_stem = paths.name(old.path).startswith(stem(arrival.path))
        if has_same_stem or is_temporary_name(paths.name(file.path)):
            return owns(principal, file.owner) or not is_private(vacated.mode)
    is_gone = old is None or not paths.is_reachable(old.path)
    return owns(principal, file.owner) and (is_gone or is_young(file, at))


def _relation(
    facts: Facts, user: str, directory_id: str, arrival: Arrival, vacated: Vacated
) -> tuple[Relation, list[Effect]]:
    """Return how a prompt successor relates to the old file, and the effects on other vacancies."""
    old, vacancy = vacated.old, vacated.record.value
    was_prepared = arrival.file.path != arrival.path and arrival.began <= vacancy.at
    after_deletion = Relation.SAVE if was_prepared else Relation.UPLOAD
    if old is None:
        return after_deletion, []
    if vacated.is_backup and old.owner == vacancy.owner:
        return Relation.SAVE, []
    if not paths.is_hidden(old.path) or paths.depth(old.path) != ITEM_DEPTH or not _is_unchanged(old, vacancy):
        return Relation.NAMESAKE, []
    retained = retained_of(old)
    if retained.kind is not Kind.DELETED:
        # A temporary name that is used twice makes the first save look like a rename aside.
        is_own_version = vacancy.is_deleted and document_id(old) == document_id(arrival.file)
        return Relation.SAVE if is_own_version else Relation.NAMESAKE, []
    if vacancy.is_deleted:
        was_aside = lineage_of(old).set_aside_from is not None and vacancy.at <= stay_of(old).since + REFILL_TIME
        if was_aside and not is_young(arrival.file, vacancy.at):
            return Relation.NAMESAKE, []  # one document after another is being set aside under this name
        return after_deletion if retained.at == vacancy.at else Relation.NAMESAKE, []
    # Only a deletion over WebDAV or SFTP leaves this record. Others are final.
    deletion = vacancy_at(facts, user, directory_id, paths.name(retained.path))
    if deletion is None or (deletion.value.inode_id, deletion.value.at) != (old.id, retained.at):
        return Relation.NAMESAKE, []
    if not _was_set_aside(old, vacated.record, user, directory_id) or retained.at > vacancy.at + SAVE_TIME:
        return Relation.NAMESAKE, []
    return Relation.SAVE, [deletion.delete()]


def _was_set_aside(file: Inode, record: Stored[Vacancy], user: str, directory_id: str) -> bool:
    """Return whether a file's last move was the one that left a vacancy."""
    name = lineage_of(file).set_aside_from
    return name is not None and vacancy_name(directory_id, name, user) == record.name


def _is_unchanged(file: Inode, vacancy: Vacancy) -> bool:
    is_as_private = is_private(file.mode) == is_private(vacancy.mode)
    return is_as_private and (file.content_id, file.owner) == (vacancy.content_id, vacancy.owner)


def open_for_save(
    facts: Facts, at: int, principal: Principal, chain: Sequence[Inode]
) -> tuple[Inode, list[Effect]]:
    """Return a file that an editor is opening to other users, with the inheritance that was withheld from it."""
    file = chain[-1]
    record = vacancy_at(facts, principal.user, file.parent_id, paths.name(file.path))
    if record is None or not record.value.is_withheld or record.value.successor_id != file.id:
        return file, []
    vacancy, old = record.value, facts.inode(record.value.inode_id)
    if at > vacancy.at + REFILL_TIME or is_private(vacancy.mode):
        return file, []
    if old is not None:
        is_item = paths.is_hidden(old.path) and paths.depth(old.path) == ITEM_DEPTH
        is_backup = old.parent_id == file.parent_id and stay_of(old).since == vacancy.at
        if not (_is_unchanged(old, vacancy) and (is_item or is_backup)):
            return file, []
        facts.lock(old.path)
    predecessor = Predecessor(file.mode, vacancy.owner, Relation.SAVE)
    readers = decide_readers(principal, chain[:-1], file.path, None, Readers(file.mode, file.owner), predecessor)
    may_join = lineage_of(file).document_id is None and is_young(file, at)
    succession = Succession(readers, (record.delete(),), vacancy.inode_id, old, vacancy.at, may_join)
    return succeed(facts, at, actor_of(principal), succession, chain)


def delete_for_save(facts: Facts, at: int, access: Access, entries: ForeignEntries) -> tuple[Inode, list[Effect]]:
    """
    Complete the save that set a file aside, or else record the vacancy that deleting the file leaves.

    :param entries: receives the change of the successor's owner.
    :return: the file as it is to be retained, and the effects that must precede its removal.
    """
    old, principal, ancestors = access.inode, access.principal, access.chain[:-1]
    if is_superseded(old, at):
        return old, []
    if (pending := _pending_successor(facts, at, access)) is None:
        return old, [*vacate(facts, at, access, is_deleted=True)]
    record, before = pending
    source, predecessor = Readers(before.mode, before.owner), Predecessor(old.mode, old.owner, Relation.SAVE)
    readers = decide_readers(principal, ancestors, before.path, Intent.KEEP, source, predecessor)
    after = replace(with_readers(before, readers), generation=before.generation + 1)
    links = facts.links_of(old.id)
    passed = [link for link in links if readers.gets_links and link.created_at <= record.value.at]
    effects: list[Effect] = [record.delete(), *moved_links(passed, after)]
    if len(passed) < len(links):
        effects += vacate(facts, at, access, is_deleted=True)
    if readers.gets_versions:
        after, joining = join_document(facts, record.value.filled_at, old, after, ancestors, was_renamed=True)
        effects += joining
        old = as_backup(old, after, record.value.filled_at)
    entries.change(ancestors, entries.is_foreign(before, ancestors[-1]), entries.is_foreign(after, ancestors[-1]))
    effects.append(ChangeInode(after))
    effects += changes.record(
        facts, ChangeKind.ATTRIBUTES, at, principal.user, (before, ancestors), (after, ancestors)
    )
    return old, effects


def _pending_successor(facts: Facts, at: int, access: Access) -> tuple[Stored[Vacancy], Inode] | None:
    """Return the vacancy that a file left when it was set aside, and the successor that waits for its deletion."""
    old, user = access.inode, access.principal.user
    if (name := lineage_of(old).set_aside_from) is None or at > stay_of(old).since + SAVE_TIME:
        return None
    record = vacancy_at(facts, user, old.parent_id, name)
    if record is None or record.value.inode_id != old.id or not _is_unchanged(old, record.value):
        return None
    if (successor_id := record.value.successor_id) is None or not record.value.filled_at:
        return None
    fate = FATES.get(facts, successor_id)  # it may have been saved again while the old file was still open
    successor = facts.inode(successor_id if fate is None else fate.value.inode_id)
    if successor is None or vacancy_name(successor.parent_id, paths.name(successor.path), user) != record.name:
        return None
    has_moved = stay_of(successor).document_since > record.value.filled_at
    was_opened = is_private(old.mode) and not is_private(successor.mode)
    level = Access.along(access.principal, (*access.chain[:-1], successor)).level_at(successor.path)
    if has_moved or was_opened or min(level, access.level) < Level.WRITE or versioning_of(access.chain) is not None:
        return None
    facts.lock(successor.path)
    return record, successor
