"""Finds the predecessor of a moved entry, and records the name that the entry leaves."""

from collections.abc import Sequence

from msgspec.structs import replace

from callfs import paths
from callfs.metadata.backup_names import becomes_backup, is_backup_of
from callfs.metadata.commands import Move
from callfs.metadata.decisions.effects import Effect
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.namespace.readers import Predecessor, Readers, Relation, decide_readers
from callfs.metadata.decisions.namespace.saves import Arrival, fill_vacancy, is_young, vacancy_at, vacate, withhold
from callfs.metadata.decisions.namespace.succession import Succession, with_readers
from callfs.metadata.decisions.tree.lookup import PathLookup
from callfs.model import Inode, Level
from callfs.permissions import OTHERS_MAY_READ, Access
from callfs.sharing import Intent, is_private


def succession_of_move(command: Move, inode: Inode, lookup: PathLookup, facts: Facts) -> Succession:
    """Return what a moved entry inherits at its destination."""
    if (mode := local_mode_of(command)) is not None:
        command = replace(command, readers=Intent.KEEP)
        opened = replace(command, attributes=replace(command.attributes, mode=mode | OTHERS_MAY_READ))
        as_save = _succession(opened, inode, lookup, facts)
        if as_save.readers.gets_links and not is_private(as_save.readers.mode):
            return as_save
    return _succession(command, inode, lookup, facts)


def local_mode_of(command: Move) -> int | None:
    """Return the closed local mode of an editor's temporary file. It does not count if that saves a shared file."""
    is_local = command.readers is Intent.LOCAL and command.save_began is not None
    return command.attributes.mode if is_local else None


def _succession(command: Move, inode: Inode, lookup: PathLookup, facts: Facts) -> Succession:
    principal, path, requested = command.principal, command.destination, command.attributes
    source = Readers(inode.mode if requested.mode is None else requested.mode, requested.owner or inode.owner)
    if lookup.inode is not None:
        return _over_existing(command, inode, source, lookup)
    is_own_backup = path.startswith(inode.path) and is_backup_of(path, inode.path)
    if (began := command.save_began) is not None and not (inode.is_directory or lookup.missing or is_own_backup):
        arrival = Arrival(with_readers(inode, source), path, min(began, inode.created_at), command.readers)
        if (succession := fill_vacancy(facts, command.at, principal, lookup.ancestors, arrival)) is not None:
            return succession
    return Succession(decide_readers(principal, lookup.ancestors, path, command.readers, source))


def _over_existing(command: Move, inode: Inode, source: Readers, lookup: PathLookup) -> Succession:
    replaced, requested = lookup.chain[-1], command.attributes
    predecessor = _as_predecessor(command, inode, source, lookup)
    readers = decide_readers(
        command.principal, lookup.ancestors, command.destination, command.readers, source, predecessor
    )
    if command.save_began is None and requested.mode is not None and command.readers is Intent.KEEP:
        readers = readers._replace(mode=requested.mode)  # a sharing action
    if requested.owner is not None:
        readers = readers._replace(owner=requested.owner)
    if predecessor.relation is not Relation.SAVE:
        return Succession(readers)
    effects: Sequence[Effect] = ()
    if command.save_began is not None and not readers.gets_links:
        effects = withhold(command.at, command.principal.user, replaced, inode)
    return Succession(readers, effects, replaced.id, replaced, None, is_young(inode, command.at))


def _as_predecessor(command: Move, inode: Inode, source: Readers, lookup: PathLookup) -> Predecessor:
    """Return the replaced entry, with its relation to the moved one."""
    replaced, is_editor = lookup.chain[-1], command.save_began is not None
    # A grant can permit deleting a file without permitting to write it. Its links must not serve other content.
    could_overwrite = not (inode.is_directory or replaced.is_directory) and lookup.access.level >= Level.WRITE
    # A file that replaces its previous backup has its own owner and links.
    if could_overwrite and not is_backup_of(command.destination, command.source):
        return Predecessor(replaced.mode, replaced.owner, Relation.SAVE, passes_mode=is_editor)
    return Predecessor(replaced.mode, source.owner, Relation.NAMESAKE)


def leave_name(
    command: Move, access: Access, succession: Succession, facts: Facts
) -> tuple[bool, Sequence[Effect]]:
    """Return whether a move may be setting a file aside for a save, and the effects that record its vacancy."""
    file, old_name, new_name = access.inode, paths.name(command.source), paths.name(command.destination)
    if command.save_began is None or not (vacancy := vacate(facts, command.at, access, is_deleted=False)):
        return False, ()
    is_backup = becomes_backup(command.source, command.destination)
    is_temporary = succession.predecessor_id is not None and succession.is_young and old_name not in new_name
    if is_temporary and is_backup and succession.readers.gets_links:
        return False, vacancy
    if is_temporary and not is_backup:
        # The name of a temporary file passes nothing on, because the next save may be that of another document.
        # A rotation differs in that the same name has supplied the predecessor.
        own = vacancy_at(facts, command.principal.user, file.parent_id, old_name)
        is_rotation = own is not None and own.value.inode_id == succession.predecessor_id
        return False, vacancy if is_rotation else ()
    # A file that only loses a prefix or suffix is being put in place.
    return paths.parent(command.source) == paths.parent(command.destination) and new_name not in old_name, vacancy
