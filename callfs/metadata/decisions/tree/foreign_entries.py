"""
Foreign entry counts, which show whether a whole tree has one owner without scanning it.

A directory entry is *foreign* if its owner differs from the directory's, or if it is a directory that has foreign
entries itself. Each directory stores its count of foreign entries. The count is 0 exactly when all descendants
belong to the directory's owner, who may then remove the tree. A change propagates to the parent only when a count
goes from zero to nonzero or back.
"""

from collections.abc import Iterable, Sequence

from callfs import paths
from callfs.metadata.decisions.effects import Effect, SetForeignCount
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.history.items import ITEM_DEPTH
from callfs.model import Inode


class ForeignEntries:
    """The changes to foreign entry counts that accumulate while one command is decided."""

    def __init__(self, facts: Facts) -> None:
        self._facts = facts
        self._counts: dict[str, int] = {}

    def count(self, directory_id: str) -> int:
        """Return a directory's foreign entry count, including this command's changes so far."""
        pending_count = self._counts.get(directory_id)
        return self._facts.foreign_entries(directory_id) if pending_count is None else pending_count

    def is_foreign(self, entry: Inode, directory: Inode) -> bool:
        """Return whether ``entry`` is foreign to ``directory``."""
        if not self._facts.counts_foreign:
            return False
        return entry.owner != directory.owner or (entry.is_directory and self.count(entry.id) > 0)

    def recount(self, directory: Inode) -> None:
        """Recount the foreign entries of a directory whose owner this command changes."""
        if directory.is_directory and self._facts.counts_foreign:
            self._counts[directory.id] = self._facts.entries_foreign_to(directory.id, directory.owner)

    def set_all(self, directory_ids: Iterable[str], count: int) -> None:
        """Set the count of newly created directories."""
        if self._facts.counts_foreign:
            self._counts.update(dict.fromkeys(directory_ids, count))

    def change(self, ancestors: Sequence[Inode], before: bool, after: bool) -> None:
        """
        Update the counts when an entry is added, is removed, or changes owner.

        :param ancestors: the directories from the root to the entry's parent.
        :param before: whether the entry existed and was foreign before the change.
        :param after: whether the entry exists and is foreign after the change.
        """
        if len(ancestors) > 1 and paths.is_hidden(ancestors[1].path):
            ancestors = ancestors[ITEM_DEPTH:]  # a hidden directory has no count, which every removal would change
        for position in reversed(range(len(ancestors) if self._facts.counts_foreign else 0)):
            if before == after:
                return
            directory, old = ancestors[position], self.count(ancestors[position].id)
            new = self._counts[directory.id] = old + after - before
            # The root has no parent to propagate to.
            differs = position > 0 and directory.owner != ancestors[position - 1].owner
            before, after = differs or old > 0, differs or new > 0

    def effects(self) -> tuple[Effect, ...]:
        """Return the effects that store the changed counts."""
        return tuple(SetForeignCount(directory_id, count) for directory_id, count in self._counts.items())
