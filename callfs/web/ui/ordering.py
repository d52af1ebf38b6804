"""The order of a gallery's entries. It matches that of the web UI, which uses the browser's ``Intl.Collator``."""

import re
import unicodedata
from collections.abc import Callable, Iterable
from dataclasses import dataclass

from callfs import paths
from callfs.model import Inode

_PUNCTUATION = " _-\u2013\u2014,;:!?.'\u2018\u2019\"\u201c\u201d()[]{}@*/\\&#%`^+<=>|~$"
"""The common characters that precede the digits, in the order of the Unicode Collation Algorithm."""
_LETTERS = {"æ": "ae", "œ": "oe", "ø": "o", "ł": "l", "đ": "d", "ð": "d", "ħ": "h"}
"""The letters that sort like others although Unicode does not decompose them."""
_WEIGHTS = str.maketrans(_LETTERS | {each: chr(rank) for rank, each in enumerate(_PUNCTUATION)})
_OTHER_SYMBOL, _NUMBER = "/", "0"
_NUMBER_OR_SYMBOL = re.compile(r"(\d+)|[^\w\0-\x7f]")


def natural_key(name: str) -> str:
    """Return a key that sorts 2 before 10, and ignores case and accents."""
    return _NUMBER_OR_SYMBOL.sub(_weight, unicodedata.normalize("NFKD", name).casefold().translate(_WEIGHTS))


def _weight(match: re.Match[str]) -> str:
    if match[1]:
        digits = str(int(match[1]))
        return _NUMBER + chr(len(digits)) + digits
    if unicodedata.category(match[0]).startswith("M"):
        return "" if unicodedata.combining(match[0]) else match[0]  # an accent, or a vowel of an Indic script
    return _OTHER_SYMBOL + match[0]


_KEYS: dict[str, Callable[[Inode], str | int]] = {
    "name": lambda entry: natural_key(paths.name(entry.path)),
    "size": lambda entry: entry.size,
    "mtime": lambda entry: entry.mtime,
}


@dataclass(frozen=True)
class Ordering:
    """
    An order of entries, in which directories come first.

    :param by: ``name``, ``size`` or ``mtime``.
    """

    by: str = "name"
    is_descending: bool = False

    @property
    def parameters(self) -> list[str]:
        """The query parameters that select this order."""
        return [f"sort={self.by}"] * (self.by != "name") + ["order=desc"] * self.is_descending

    def sorted(self, entries: Iterable[Inode]) -> list[Inode]:
        """Return entries in this order. Those of equal size or time are in the order of their names."""
        if self.by != "name":
            entries = sorted(entries, key=_KEYS["name"])
        ordered = sorted(entries, key=_KEYS[self.by], reverse=self.is_descending)
        return sorted(ordered, key=lambda each: not each.is_directory)
