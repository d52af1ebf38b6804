"""The changes that bring the data of a store to format 8, once its tables or keys have that format."""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any

from callfs.metadata.commands import Command
from callfs.metadata.decisions.effects import ChangeInode, Effect
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.placement.index import reindex
from callfs.metadata.decisions.table import DECISIONS
from callfs.metadata.records import DropRecords, SetRecord, key_range, prefix_range
from callfs.metadata.upgrade_progress import UpgradeProgress
from callfs.migrations.stores.data_steps import Conversion
from callfs.migrations.stores.replication_queue import commands_for, stored_task
from callfs.migrations.stores.superseded_keys import key_changes
from callfs.model import Inode

Change = Callable[[Facts], tuple[Effect, ...]]
"""A pure function that reads a few facts. A store applies its effects before it calls the next one."""

_FEATURE_LEVEL = "job/level"
"""The record in which the nodes of formats 5 to 7 noted the features that all of them supported."""
_REPLACEMENTS = "replacing/"
"""The records in which the nodes of formats 3 and 4 noted the unfinished uploads of SFTP."""


def changes(root: Inode, queue: Sequence[tuple[str, str]], with_keys: bool = True) -> Iterator[Change]:
    """
    Yield the changes in order. After an interruption, all of them can be applied again.

    :param queue: the inode ID and the stored target of each task in the replication queue.
    :param with_keys: false for a Raft state, whose keys are converted after the tail of its log. The commands in
        that tail expect the old values.
    """
    conversion, progress = Conversion(root), UpgradeProgress()
    for inode_id in conversion.inode_ids:
        yield partial(_convert, conversion, inode_id)
    for done, (inode_id, target) in enumerate(queue):
        for command in commands_for(inode_id, stored_task(target)):
            yield partial(_decide, command)
        progress.report(done, len(queue), "pending replicas")
    if with_keys:
        yield from key_changes()
    yield lambda _facts: (DropRecords(*key_range(_FEATURE_LEVEL)), DropRecords(*prefix_range(_REPLACEMENTS)))


def _convert(conversion: Conversion, inode_id: str, facts: Facts) -> tuple[Effect, ...]:
    if (old := facts.inode(inode_id)) is None:
        return ()
    new, rows = conversion.convert(old)
    effects: list[Effect] = [] if new is old else [ChangeInode(new), *reindex(old, new)]
    for key, value in rows:
        effects += (DropRecords(*key_range(key)), SetRecord(key, None, value))
    return tuple(effects)


def _decide(command: Command[Any], facts: Facts) -> tuple[Effect, ...]:
    return DECISIONS[type(command)](command, facts).effects
