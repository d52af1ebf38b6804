"""The patterns of ``--exclude``."""

import re
import unicodedata
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

from callfs.cli.files.failures import UsageFailure
from callfs.cli.files.trees import Item, Kind, lineage, parent

_TOKEN = re.compile(r"\*\*/|\*\*|\[[!^]?[^\]/]+\]|.", re.DOTALL)
_WILDCARDS = {"**/": "(?:.*/)?", "**": ".*", "*": "[^/]*", "?": "[^/]"}


def is_sync_state(name: str) -> bool:
    """Return whether some disk would take a name for that of a two-way sync's state and trash."""
    return name.casefold() == ".callfs-sync"


class Excludes:
    """
    A set of patterns in the style of rsync.

    A pattern matches the end of a path, or the whole path if it starts with a slash. With a trailing slash it
    matches only directories. Patterns are case-sensitive, but on a case-insensitive disk they protect an entry from
    deletion in any case.

    :param sync_state: whether to also exclude the names for which :func:`is_sync_state` is true.
    :raises UsageFailure: a pattern is invalid.
    """

    def __init__(self, patterns: Iterable[str] = (), *, sync_state: bool = False) -> None:
        self.patterns = tuple(patterns)
        self._sync_state = sync_state
        self._expressions = [_compile(pattern) for pattern in self.patterns]
        self._caseless = [re.compile(each.pattern, each.flags | re.IGNORECASE) for each in self._expressions]

    def __contains__(self, item: Item) -> bool:
        return (self._sync_state and is_sync_state(item.name)) or _matches(self._expressions, item)

    def matches(self, path: str, is_directory: bool) -> bool:
        """Return whether the entry at a relative path is excluded."""
        if not (self._expressions or self._sync_state):
            return False
        return Item(path, Kind.DIRECTORY if is_directory else Kind.FILE) in self

    def matches_name(self, name: str, is_directory: bool) -> bool:
        """Return whether a pattern without a leading slash matches the name of a source itself."""
        unanchored = [each for each in self._expressions if not each.pattern.startswith("^")]
        return bool(name) and _matches(unanchored, Item(name, Kind.DIRECTORY if is_directory else Kind.FILE))

    def covers(self, path: str, is_directory: bool) -> bool:
        """Return whether the entry at a relative path or one of its ancestors is excluded."""
        return any(each and self.matches(each, is_directory or each != path) for each in lineage(path))

    def covers_in_any_case(self, item: Item) -> bool:
        """Return whether an entry or one of its ancestors matches if case is ignored."""
        while self._caseless and item.path:
            if _matches(self._caseless, item):
                return True
            item = Item(parent(item.path), Kind.DIRECTORY)
        return False


@dataclass(frozen=True)
class ExcludeOptions:
    """
    The options that change the patterns which a sync keeps in its state.

    :param added: the values of ``--exclude``.
    :param dropped: the values of ``--drop-exclude``.
    :raises UsageFailure: a pattern is in both.
    """

    added: tuple[str, ...] = ()
    dropped: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        if both := [each for each in self.dropped if each in self.added]:
            raise UsageFailure(f"'{both[0]}' is given to both --exclude and --drop-exclude; remove one of them")

    def applied_to(self, saved: Sequence[str], note: Callable[[str], object]) -> tuple[str, ...]:
        """Return the patterns of this run and of later ones. A dropped pattern that is unknown is noted."""
        for pattern in self.dropped:
            if pattern not in saved:
                known = ", ".join(f"'{each}'" for each in saved) or "none"
                note(f"warning: the sync has no pattern '{pattern}' to drop; it has {known}")
        return tuple(each for each in dict.fromkeys((*saved, *self.added)) if each not in self.dropped)


def _matches(expressions: list[re.Pattern[str]], item: Item) -> bool:
    if not expressions:
        return False
    path = unicodedata.normalize("NFC", f"/{item.path}{'/' if item.is_directory else ''}")
    return any(expression.search(path) for expression in expressions)


def _compile(pattern: str) -> re.Pattern[str]:
    text = unicodedata.normalize("NFC", pattern[1:] if pattern.startswith("./") else pattern)
    if not text.strip("/"):
        raise UsageFailure(f"--exclude '{pattern}' matches nothing; specify a name or a pattern such as '*.tmp'")
    body = "".join(map(_translate, _TOKEN.findall(text.strip("/"))))
    start, end = "^/" if text.startswith("/") else "/", "/" if text.endswith("/") else "/?"
    try:
        # The lookbehind keeps a final wildcard from matching the empty name after a directory's slash.
        return re.compile(rf"{start}{body}(?<!/){end}\Z", re.DOTALL)
    except re.error as error:
        raise UsageFailure(f"--exclude '{pattern}' is not a valid pattern: {error.msg}") from error


def _translate(token: str) -> str:
    if token.startswith("[") and len(token) > 1:
        negated = token[1] in "!^" and len(token) > len("[!]")
        members = "-".join(map(re.escape, token[1 + negated : -1].split("-")))
        return f"(?!/)[{'^' if negated else ''}{members}]"
    return _WILDCARDS.get(token) or re.escape(token)
