"""Matches the entries of a source directory with those of the target directory."""

import unicodedata
from collections.abc import Sequence
from dataclasses import dataclass

from callfs.cli.files.trees import Item, Tree, join


@dataclass(frozen=True, slots=True)
class Pair:
    """
    A source entry and its counterpart in the target.

    :param target: the target entry, or ``None`` if there is none.
    :param destination: the path that the entry should have in the target. It differs from the path of ``target`` if
        that must be renamed.
    :param collides: whether ``destination`` resolves to a target entry that is not this source entry's counterpart.
    :param inherited: the intent of an ancestor that is private in the source although its counterpart is not.
    """

    source: Item
    target: Item | None
    destination: str
    collides: bool = False
    inherited: str | None = None

    @property
    def path(self) -> str:
        """The path in the source."""
        return self.source.path


def pair_entries(
    sources: Sequence[Item], targets: Sequence[Item], tree: Tree, directory: str
) -> tuple[list[Pair], list[Item]]:
    """
    Pair the entries of two directories, each target entry at most once.

    Identical names are paired first, then canonically equivalent names (NFC and NFD), which keep their spelling,
    and then names that the target's file system treats as equal, which get the source's spelling.

    :param tree: the target tree.
    :param directory: the path of the target directory.
    :return: a pair for each source entry, and the target entries that have no counterpart.
    """
    unpaired = {item.name: item for item in targets}
    found = {item.name: unpaired.pop(item.name) for item in sources if item.name in unpaired}
    equivalent = {unicodedata.normalize("NFC", name): name for name in unpaired}
    for item in sources:
        if item.name not in found and (name := equivalent.pop(unicodedata.normalize("NFC", item.name), None)):
            found[item.name] = unpaired.pop(name)
    missing = [item.name for item in sources if item.name not in found]
    aliases = tree.aliases(directory, missing, targets) if missing and targets else {}
    pairs = []
    for item in sources:
        if target := found.get(item.name):
            pairs.append(Pair(item, target, target.path))
            continue
        alias = aliases.get(item.name)
        target = None if alias is None else unpaired.pop(alias.name, None)
        pairs.append(Pair(item, target, join(directory, item.name), item.name in aliases and target is None))
    return pairs, list(unpaired.values())
