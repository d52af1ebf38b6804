"""
Shell patterns for names. They are matched in Python, so the results do not depend on a database's collation.

Case and Unicode normalization are always ignored, and accents on request.
"""

from __future__ import annotations

import fnmatch
import re
import unicodedata
from collections.abc import Iterator, Sequence
from heapq import merge
from itertools import compress, count
from operator import not_

_ACCENTS = re.compile(
    "[\u0300-\u036f\u1ab0-\u1aff\u1dc0-\u1dff\ufe20-\ufe2f"
    "\u0591-\u05bd\u05bf\u05c1\u05c2\u05c4\u05c5\u05c7\u064b-\u065f\u0670]"
)
"""The combining diacritics, and the vowel points of Hebrew and Arabic. In other scripts, marks are not optional."""
_BASE_LETTERS = {"\u0131": "i", "ø": "o", "ł": "l", "đ": "d", "ħ": "h", "ŧ": "t", "æ": "ae", "œ": "oe"}
"""The lowercase letters that Unicode does not decompose, starting with the Turkish dotless i."""
_WILDCARDS = re.compile(r"\[.*\]|[*?]", re.DOTALL)
_MAX_LITERALS = 3


def _without_case(text: str) -> str:
    return unicodedata.normalize("NFC", text).lower()


def _without_accents(text: str) -> str:
    text = _ACCENTS.sub("", unicodedata.normalize("NFD", text)).casefold()
    for letter, base in _BASE_LETTERS.items():
        text = text.replace(letter, base)
    return unicodedata.normalize("NFC", text)


class NamePattern:
    """A pattern for a whole name, with the wildcards ``*``, ``?`` and ``[...]``."""

    def __init__(self, pattern: str, ignore_accents: bool = False) -> None:
        self._fold = _without_accents if ignore_accents else _without_case
        folded = self._fold(pattern)
        self._match = re.compile(fnmatch.translate(folded)).match
        self._literals = [each for each in _WILDCARDS.split(folded) if each][:_MAX_LITERALS] or [""]
        """Texts that every match contains."""

    def matches(self, name: str) -> bool:
        """Return whether a name matches."""
        return self._match(name.lower() if name.isascii() else self._fold(name)) is not None

    def select(self, names: Sequence[str]) -> Iterator[int]:
        """Yield the indexes of the names that match, in ascending order, without a step in Python per name."""
        if not names:
            return iter(())
        # Normalization is slow, so it is applied only to the names that need it.
        others = list(compress(count(), map(not_, map(str.isascii, names))))
        folded = self._fold("/".join(map(names.__getitem__, others)))
        lowered = "/".join(names).encode().lower().decode()
        return merge(
            (index for index in self._select(lowered) if names[index].isascii()),
            (others[index] for index in self._select(folded) if others),
        )

    def _select(self, names: str) -> Iterator[int]:
        """Yield the indexes of the matches in a slash-separated list of folded names."""
        literal = min(self._literals, key=names.count) if len(self._literals) > 1 else self._literals[0]
        names += "/"
        index = start = 0
        while 0 <= (found := names.find(literal, start)) < len(names):
            index += names.count("/", start, found)
            end = names.index("/", found)
            if self._match(names[names.rfind("/", 0, found) + 1 : end]):
                yield index
            index, start = index + 1, end + 1
