"""
The conversions of inodes and records from formats 1 to 7 to format 8.

To change stored values, write a :class:`DataStep` and list it in :data:`DATA_STEPS`. It then applies to every
store, export, backup and salvage.
"""

from collections.abc import Callable, Collection, Sequence
from typing import Protocol

from msgspec.structs import replace

from callfs.metadata.records import Row
from callfs.migrations.stores.root_values import RootValues
from callfs.model import ROOT_INODE_ID, Inode


class DataStep(Protocol):
    """
    A pure conversion, created from the root inode of one store or export.

    A store converts the root last, and repeats an interrupted upgrade from its start. Converting an inode that is
    already converted must therefore change nothing.
    """

    @property
    def inode_ids(self) -> Collection[str]:
        """The inodes that may change, besides the root. A store reads only these, however many files it has."""

    def convert(self, inode: Inode) -> tuple[Inode, Sequence[Row]]:
        """Return an inode in format 8, and the records to add for it. An export passes every inode."""


DATA_STEPS: tuple[Callable[[Inode], DataStep], ...] = (RootValues,)


class Conversion:
    """All data steps, for the store or export that has this root inode."""

    def __init__(self, root: Inode) -> None:
        self._steps = [step(root) for step in DATA_STEPS]

    @property
    def inode_ids(self) -> list[str]:
        """The inodes that a store must convert, in order."""
        others = {inode_id for step in self._steps for inode_id in step.inode_ids} - {ROOT_INODE_ID}
        return [*sorted(others), ROOT_INODE_ID]

    def convert(self, inode: Inode) -> tuple[Inode, list[Row]]:
        """Return an inode in format 8, and the records to add for it. A changed inode gets a new generation."""
        converted, rows = inode, list[Row]()
        for step in self._steps:
            converted, added = step.convert(converted)
            rows += added
        if converted is inode or converted == inode:
            return inode, rows
        return replace(converted, generation=inode.generation + 1), rows
