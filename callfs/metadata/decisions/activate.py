"""The decision for ``Activate``, which converts format 2's values in the root inode to records."""

import msgspec

from callfs import paths
from callfs.metadata.commands import Activate, WriteLock
from callfs.metadata.decisions.effects import ChangeInode, Decision, Effect
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.root_values import COPIES, LOCKS, copies_in, locks_in, needs_conversion
from callfs.metadata.decisions.tree import lock_records
from callfs.metadata.decisions.tree.unfinished_copies import COPY_LEASES
from callfs.model import Inode


def activate(command: Activate, facts: Facts) -> Decision:
    """Decide :class:`Activate`. An unfinished import may still lack locked files, and converts when it finishes."""
    return Decision(None, conversion_effects(facts, command.at) if facts.unfinished_import() is None else ())


def conversion_effects(facts: Facts, at: int) -> tuple[Effect, ...]:
    """Return the effects of the conversion. Locks that had ended by ``at`` are dropped."""
    root = facts.chain(paths.ROOT)[0]
    if not needs_conversion(root):
        return ()
    effects: list[Effect] = [COPY_LEASES.create(*lease) for lease in copies_in(root).items()]
    others = {name: value for name, value in (root.headers or {}).items() if name not in (LOCKS, COPIES)}
    locked: dict[str, tuple[Inode, list[WriteLock]]] = {
        root.id: (msgspec.structs.replace(root, headers=others or None), [])
    }
    for lock in locks_in(root, at):
        # A lookup by path would read the root again for each lock, with all locks in it.
        inode = locked[lock.inode_id][0] if lock.inode_id in locked else facts.inode(lock.inode_id)
        if inode is not None and inode.path == lock.path:
            locked.setdefault(inode.id, (inode, []))[1].append(lock)
            effects += lock_records.create(lock)
    for inode, locks in locked.values():
        flagged = lock_records.flagged(inode, locks)
        effects.append(ChangeInode(msgspec.structs.replace(flagged, generation=inode.generation + 1)))
    return tuple(effects)
