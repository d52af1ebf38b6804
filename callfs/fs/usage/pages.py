"""The pages of directory entries that a recount adds to the totals."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

from callfs import paths
from callfs.fs.usage.records import ROOTS
from callfs.metadata.feed import Change
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.quotas import writer_of
from callfs.model import Inode

PAGE_SIZE = 1000
_DEEP_PAGE_SIZE = 100


class Child(NamedTuple):
    """An entry of a directory, and the user to whom it is charged."""

    inode_id: str
    is_directory: bool
    size: int
    user: str


@dataclass
class Page:
    """
    The entries of a directory in a range of names.

    A page is read at an unknown position of the feed. Applying all changes from any earlier position to any later
    one gives the entries at the later position, because the last change to each name determines its entry.

    :param after: the name that precedes the range.
    :param until: the last name in the range, or ``None`` if the range is open.
    """

    directory_id: str
    after: str
    until: str | None
    children: dict[str, Child]

    def apply(self, change: Change) -> None:
        """Update the entries for a change anywhere in the tree."""
        old, new = change.before, change.after
        if old is not None and old.parent_id == self.directory_id:
            self.children.pop(paths.name(old.path), None)
        if new is not None and new.parent_id == self.directory_id:
            name = paths.name(new.path)
            if self.after < name and (self.until is None or name <= self.until):
                self.children[name] = Child(change.inode_id, change.is_directory, new.size, new.writer or new.owner)


async def read_page(metadata: IMetadataStore, directory_id: str, after: str) -> Page:
    """Return the next entries of a directory at any depth."""
    inodes = await metadata.list_children(directory_id, after, PAGE_SIZE)
    is_last = len(inodes) < PAGE_SIZE
    if not inodes:
        # A listing is also empty if the directory is too deep for a request to address.
        inodes, is_last = await _walk_children(metadata, directory_id, after)
    children = {
        paths.name(each.path): Child(each.id, each.is_directory, each.size, writer_of(each) or each.owner)
        for each in inodes
        if each.id not in ROOTS
    }
    return Page(directory_id, after, None if is_last else paths.name(inodes[-1].path), children)


async def _walk_children(metadata: IMetadataStore, directory_id: str, after: str) -> tuple[Sequence[Inode], bool]:
    """Return the next entries of a directory, and whether they are the last."""
    after_path = after and paths.join(paths.ELLIPSIS, after)
    while True:
        page = await metadata.walk_below(directory_id, after_path, _DEEP_PAGE_SIZE)
        children, is_last = [each for each in page if each.parent_id == directory_id], len(page) < _DEEP_PAGE_SIZE
        if children or is_last:
            return children, is_last
        # Skip the rest of the subdirectory: hardly any name sorts after the highest code point.
        subdirectory = "/".join(page[-1].path.split("/", 2)[:2])
        after_path = max(page[-1].path, subdirectory + "/\U0010ffff")
