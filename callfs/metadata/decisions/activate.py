"""The decision for ``Activate``, which converts format 2's values in the root inode to records."""

from __future__ import annotations

import msgspec

from callfs import paths
from callfs.metadata.commands import Activate, WriteLock
from callfs.metadata.decisions.effects import ChangeInode, Decision, Effect
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.root_values import COPIES, LOCKS, copies_in, locks_in, needs_conversion, valid_locks
from callfs.metadata.decisions.tree import lock_records
from callfs.metadata.decisions.tree.unfinished_copies import COPY_LEASES


def activate(command: Activate, facts: Facts) -> Decision:
    """Decide :class:`Activate`. An unfinished import may still lack locked files, and converts when it finishes."""
    return Decision(None, conversion_effects(facts, command.at) if facts.unfinished_import() is None else ())


def conversion_effects(facts: Facts, at: int) -> tuple[Effect, ...]:
    """Return the effects of the conversion. Locks that had ended by ``at`` are dropped."""
    root = facts.chain(paths.ROOT)[0]
    if not needs_conversion(root):
        return ()
    effects: list[Effect] = [COPY_LEASES.create(*lease) for lease in copies_in(root).items()]
    locks_by_path: dict[str, list[WriteLock]] = {paths.ROOT: []}
    for lock in valid_locks(locks_in(root, at), facts):
        locks_by_path.setdefault(lock.path, []).append(lock)
        effects += lock_records.create(lock)
    others = {name: value for name, value in (root.headers or {}).items() if name not in (LOCKS, COPIES)}
    for path, locks in locks_by_path.items():
        inode = (
            msgspec.structs.replace(root, headers=others or None) if path == paths.ROOT else facts.chain(path)[-1]
        )
        flagged = lock_records.flagged(inode, locks)
        effects.append(ChangeInode(msgspec.structs.replace(flagged, generation=inode.generation + 1)))
    return tuple(effects)
