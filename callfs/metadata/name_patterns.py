"""
Words, queries and shell patterns for names. They are matched in Python, so no database's collation affects them.

Case and Unicode normalization are always ignored. Words also ignore accents, and patterns do so on request. The web
UI has the same rules in ``callfs/web/ui/static/common/words.js``.
"""

import re
import unicodedata
from collections.abc import Callable, Iterator, Sequence
from functools import lru_cache

from callfs import patterns
from callfs.errors import BadRequest
from callfs.paths import MAX_SEGMENT_BYTES

_ACCENTS = re.compile(
    "[\u0300-\u036f\u1ab0-\u1aff\u1dc0-\u1dff\ufe00-\ufe0f\ufe20-\ufe2f"
    "\u0591-\u05bd\u05bf\u05c1\u05c2\u05c4\u05c5\u05c7\u064b-\u065f\u0670]"
)
"""
The combining diacritics, the variation selectors, and the vowel points of Hebrew and Arabic. In other scripts,
marks are not optional.
"""
_BASE_LETTERS = {"\u0131": "i", "ø": "o", "ł": "l", "đ": "d", "ħ": "h", "ŧ": "t", "æ": "ae", "œ": "oe"}
"""The lowercase letters that Unicode does not decompose, starting with the Turkish dotless i."""
_PUNCTUATION = str.maketrans("\u2018\u2019/*?[]", "''\uff0f\uff0a\uff1f\uff3b\uff3d")
"""Phones type curly apostrophes. The other characters result from wide forms, which must not become syntax."""
_WORD = re.compile(r"[^\t-\r /]+")
_QUOTE = re.compile('["\u201c-\u201f\u00ab\u00bb\u300c-\u300f]')
_SINGLE_QUOTED = re.compile("(?<![^ ])['\u201a](.+?)'(?![^ ])")
"""Single quotation marks count only around whole words, because they are also apostrophes."""
_SPACES = re.compile(r"[\t-\r ]+")
_NON_ASCII = re.compile(r"([^\x00-\x7f]+)")
_SAMPLE_CHARACTERS = 20_000


def _without_case(text: str) -> str:
    # A capital sigma has two lowercase forms, which depend on the letter that follows.
    return unicodedata.normalize("NFC", text).lower().replace("\u03c2", "\u03c3")


def _without_accents(text: str) -> str:
    # Normalization is slow, so it is applied only to the parts that need it.
    parts = _NON_ASCII.split(text)
    parts[1::2] = map(_base_letters, parts[1::2])
    return "".join(parts).lower()


@lru_cache(4096)
def _base_letters(text: str) -> str:
    text = _ACCENTS.sub("", unicodedata.normalize("NFKD", text)).casefold()
    for letter, base in _BASE_LETTERS.items():
        text = text.replace(letter, base)
    return unicodedata.normalize("NFC", text.translate(_PUNCTUATION))


def words_in(text: str) -> list[str]:
    """Return the distinct words of a text, without case and accents. Spaces and slashes separate them."""
    return list(dict.fromkeys(_WORD.findall(_without_accents(text))))


def terms_in(text: str) -> list[str]:
    """Return the distinct words and quoted phrases of a text, like :func:`words_in`. A lone quote is ignored."""
    parts = _QUOTE.split(_SPACES.sub(" ", _without_accents(text)))
    if len(parts) == 1:
        parts = _SINGLE_QUOTED.split(parts[0])
    terms: list[str] = []
    for index, part in enumerate(parts):
        is_quoted = index % 2 == 1 and index < len(parts) - 1
        terms += part.split("/") if is_quoted else _WORD.findall(part)
    return list(dict.fromkeys(filter(None, (term.strip(" ") for term in terms))))


class PathQuery:
    """
    Words and phrases that a path must all contain, in any order.

    At least one must be in the entry's own name. Otherwise a directory that matches would bring all its contents.
    """

    def __init__(self, text: str) -> None:
        self._terms = terms_in(text)
        self._has_phrase = any(" " in term for term in self._terms)

    def _fold(self, text: str) -> str:
        folded = text.lower() if text.isascii() else _without_accents(text)
        return _SPACES.sub(" ", folded) if self._has_phrase else folded

    def matches(self, path: str) -> bool:
        """Return whether the entry at a path matches."""
        directory, _, name = path.rpartition("/")
        return bool(self.select(directory, name))

    def select(self, directory: str, names: str) -> Sequence[int]:
        """Return the indexes of the matches among the slash-separated names of a directory's entries, in order."""
        names = self._fold(names)
        present = [term for term in self._terms if term in names]
        if not present:
            return ()
        directory = self._fold(directory)
        required = [term for term in self._terms if term not in directory]
        if not set(required).issubset(present):
            return ()
        split = names.split("/")
        if not required:
            return sorted({index for term in present for index, name in enumerate(split) if term in name})
        found: Sequence[int] = range(len(split))
        for term in required:
            found = [index for index in found if term in split[index]]
        return found


class NameFilter:
    """
    A condition on names.

    :param fold: removes the differences that are ignored. It must neither add nor remove a slash.
    :param expression: a regular expression that matches at the start of a folded name.
    :param literals: texts that every match contains. Finding the rarest is much faster than matching each name.
    """

    def __init__(self, fold: Callable[[str], str], expression: str, literals: Sequence[str]) -> None:
        self._fold = fold
        self._match = re.compile(expression, re.DOTALL).match
        self._literals = [each for each in literals if each] or [""]

    def matches(self, name: str) -> bool:
        """Return whether a name matches."""
        return bool(self._match(self._fold(name)))

    def select(self, lists: Sequence[str]) -> Iterator[int]:
        """
        Return the indexes of the names that match, in order, without a step in Python per name.

        :param lists: the names, as consecutive slash-separated lists.
        """
        names = "".join([(each.lower() if each.isascii() else self._fold(each)) + "/" for each in lists])
        literal = min(self._literals, key=names[-_SAMPLE_CHARACTERS:].count)
        index = counted = end = 0
        while 0 <= (found := names.find(literal, end)) < len(names):
            start, end = names.rfind("/", 0, found) + 1, names.index("/", found) + 1
            if self._match(names, start, end - 1):
                index, counted = index + names.count("/", counted, start), start
                yield index


class NameWords(NameFilter):
    """Words that a name must all contain, in any order."""

    def __init__(self, text: str) -> None:
        words = words_in(text)
        super().__init__(_without_accents, "".join(f"(?=.*?{re.escape(word)})" for word in words), words)


class NamePattern(NameFilter):
    """
    A pattern for a whole name.

    :raises callfs.patterns.InvalidPattern: the pattern is invalid.
    """

    def __init__(self, pattern: str, ignore_accents: bool = False) -> None:
        fold = _without_accents if ignore_accents else _without_case
        options = patterns.alternatives(unicodedata.normalize("NFC", pattern))
        expression = "|".join(patterns.translate(each, fold=fold) for each in options)
        first, *others = (patterns.literals(each, fold) for each in options)
        shared = [text for text in first if all(text in other for other in others)]
        super().__init__(fold, rf"(?:{expression})\Z", shared)
        self._with_accents = NamePattern(pattern) if ignore_accents and re.search(r"[?[]", pattern) else None
        """Folding turns ß into two characters and changes sets. Ignoring accents must not lose those matches."""

    def matches(self, name: str) -> bool:
        """See :meth:`NameFilter.matches`."""
        return super().matches(name) or (self._with_accents is not None and self._with_accents.matches(name))

    def select(self, lists: Sequence[str]) -> Iterator[int]:
        """See :meth:`NameFilter.select`."""
        if self._with_accents is None:
            return super().select(lists)
        return iter(sorted({*super().select(lists), *self._with_accents.select(lists)}))


@lru_cache(256)
def parse_name_pattern(text: str) -> NamePattern:
    """Return the pattern that a client has sent as ``name``, or raise :class:`BadRequest`."""
    if not 0 < len(text) <= MAX_SEGMENT_BYTES or "/" in text:
        raise BadRequest(
            f"name must be a pattern of 1 to {MAX_SEGMENT_BYTES} characters without '/', such as *.jpg"
        )
    try:
        return NamePattern(text)
    except patterns.InvalidPattern as error:
        raise BadRequest(f"name is not a valid pattern: {error}") from error
