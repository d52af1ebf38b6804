"""The patterns of ``--exclude`` and ``--exclude-from``."""

import os
import re
import unicodedata
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import takewhile
from pathlib import Path

import click

from callfs.cli.files.failures import AmbiguousExclusion, UsageFailure
from callfs.cli.files.trees import Item, Kind, lineage, parent
from callfs.patterns import InvalidPattern, alternatives, escape, has_wildcards, is_valid, mask, translate
from callfs.runtime.file_status import lexists
from callfs.runtime.portable import WINDOWS

_PLAIN_TOKEN = re.compile(r"\[[!^]?[^\]/]+\]|.", re.DOTALL)
_PADDING = re.compile(r"^[\s\ufeff\u200b]+|(?<!\\)[\s\ufeff\u200b]+$")
_MISTAKES = {
    r"^(\./)?/*$": "it matches nothing; specify a name or a pattern such as '*.tmp'",
    r"^[\s\ufeff]|(?<!\\)\s$": r"a name starts or ends with a space; remove it, or write '\ ' for it",
    r"^(!|[-+] )": r"there are no rules that include; remove its prefix, or put \ before it if it is literal",
    r"^(['\"]).*\1$": "its quotes would be part of the name; remove them, or use double quotes in cmd.exe",
    r"[^/]//+[^/]|(^|/)\.\.(/|$)|(/|^)\.$|/\./|^~/|^[A-Za-z]:/": "it is not below SOURCE; write it as /dir/name",
}
"""The forms that other tools, shells and editors leave in a pattern, with which it would match nothing."""

# These are searched in a pattern whose sets and escapes are masked.
_WINDOWS_STAR = re.compile(r"(?<=[^/])(?<!\\\*)\\\*")
_LIST = re.compile(r"\*\.[^\s,;|/]+[ ,;|]+[\w/*-]*\*\.[^\s,;|/]")
_LIST_ITEM = re.compile(r"[^ ,;|]+")
_SEPARATED_ITEM = re.compile(r"(?:\{[^}]*\}|[^,;|])+")
_GROUP = re.compile(r"(?<=\*\.)\([^()]+[|,][^()]+\)|\([^()\s]+\|[^()\s]+\)")

exclude_from_option = click.option(
    "--exclude-from",
    "exclude_files",
    multiple=True,
    metavar="FILE",
    help="Read patterns for --exclude from a file, one per line. Can be repeated.",
)


def given_patterns(values: Iterable[str], files: Iterable[str]) -> tuple[str, ...]:
    """
    Return the patterns of ``--exclude`` and ``--exclude-from``.

    :raises UsageFailure: a file cannot be read, or a pattern is invalid.
    """
    given = [("--exclude", each) for each in values] + [each for path in files for each in _read_patterns(path)]
    for place, pattern in given:
        if problem := _problem(pattern):
            raise UsageFailure(f"{place} {_quoted(pattern)} is not a valid pattern: {problem}")
    return tuple(dict.fromkeys(pattern for _, pattern in given))


def check_below_roots(patterns: Sequence[str], roots: Sequence[str]) -> None:
    """
    Check that no pattern starts with the local path of a source or target, unless it names an entry below one.

    :param patterns: the result of :func:`given_patterns`.
    :param roots: the command's local sources or targets, as typed.
    :raises UsageFailure: a pattern does.
    """
    if not patterns:
        return
    spellings = {spelling for root in roots for spelling in _spellings(root)}
    for pattern in patterns:
        for option in alternatives(unicodedata.normalize("NFC", pattern)):
            path = option.removeprefix("./")
            # A bare name is meaningful: it matches at any depth, and also a source of that name.
            starts = [path[: each.start()] for each in re.finditer("/|$", path) if "/" in path.rstrip("/")]
            start = next((each for each in reversed(starts) if each in spellings), None)
            if start is None or _exists_below(roots, path):
                continue
            rest = path.removeprefix(start)
            advice = (
                f"write '{rest}'"
                if rest.strip("/")
                else "leave that argument out, or write /name for an entry in it"
            )
            if not option.startswith("/"):
                advice += f", or '/{path}' if you mean that path below it"
            raise UsageFailure(
                f"the exclusion {_quoted(pattern)} starts with the local path {start}, but patterns are relative "
                f"to it; {advice}"
            )


def is_sync_state(name: str) -> bool:
    """Return whether some disk would take a name for that of a two-way sync's state and trash."""
    return name.casefold() == ".callfs-sync"


class Excludes:
    """
    A set of patterns in the style of rsync.

    A pattern matches the end of a path, or the whole path if it starts with a slash. With a trailing slash it
    matches only directories. Patterns are case-sensitive, but on a case-insensitive disk they protect an entry from
    deletion in any case. Brackets, braces and backslashes also match their own text, so ``Trip [2024]`` excludes
    that name besides ``Trip 2``.

    ``cache,tmp`` is one name, as ``Smith, John`` is. It was probably meant as a list if an entry matches only one
    of its items, so looking up such an entry raises :class:`AmbiguousExclusion`.

    :param patterns: the result of :func:`given_patterns`, or patterns that a sync has saved.
    :param sync_state: whether to also exclude the names for which :func:`is_sync_state` is true.
    """

    def __init__(self, patterns: Iterable[str] = (), *, sync_state: bool = False) -> None:
        self.patterns = tuple(patterns)
        self._sync_state = sync_state
        self._expressions = _compile(self.patterns)
        self._caseless = [re.compile(each.pattern, each.flags | re.IGNORECASE) for each in self._expressions]
        self._lists = {each: _compile(items) for each in self.patterns if (items := _items_of(each))}

    def __contains__(self, item: Item) -> bool:
        return (self._sync_state and is_sync_state(item.name)) or self._look_up(item)

    def _look_up(self, item: Item, *, with_anchored: bool = True) -> bool:
        if _matches(self._expressions, item, with_anchored):
            return True
        for pattern, expressions in self._lists.items():
            if _matches(expressions, item, with_anchored):
                raise _meant_as_list(pattern, item)
        return False

    def matches(self, path: str, is_directory: bool) -> bool:
        """Return whether the entry at a relative path is excluded."""
        if not (self._expressions or self._sync_state):
            return False
        return Item(path, Kind.DIRECTORY if is_directory else Kind.FILE) in self

    def matches_name(self, name: str, is_directory: bool) -> bool:
        """Return whether a pattern without a leading slash matches the name of a source itself."""
        item = Item(name, Kind.DIRECTORY if is_directory else Kind.FILE)
        return bool(name) and self._look_up(item, with_anchored=False)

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
        for pattern in saved:
            if pattern not in self.dropped and (problem := _problem(pattern)):
                note(
                    f"warning: the saved pattern {_quoted(pattern)} may exclude less than intended, so replace it "
                    f"with --drop-exclude and --exclude: {problem}"
                )
        return tuple(each for each in dict.fromkeys((*saved, *self.added)) if each not in self.dropped)


def _matches(expressions: list[re.Pattern[str]], item: Item, with_anchored: bool = True) -> bool:
    if not expressions:
        return False
    path = unicodedata.normalize("NFC", f"/{item.path}{'/' if item.is_directory else ''}")
    return any(each.search(path) for each in expressions if with_anchored or not each.pattern.startswith("^"))


def _compile(patterns: Iterable[str]) -> list[re.Pattern[str]]:
    """Return one expression for the anchored patterns, which starts with ``^``, and one for the others."""
    bodies: dict[str, dict[str, None]] = {}
    for pattern in patterns:
        pattern = unicodedata.normalize("NFC", pattern)
        # A sync may have saved a pattern that is no longer accepted.
        readings = alternatives(pattern) if is_valid(pattern) else []
        for each in (*readings, _verbatim(pattern), escape(pattern, keep="*?")):
            text = each[1:] if each.startswith("./") else each
            # The lookbehind keeps a final wildcard from matching the empty name after a directory's slash.
            body = f"{translate(text.strip('/'), is_path=True)}(?<!/){'/' if text.endswith('/') else '/?'}"
            bodies.setdefault("^/" if text.startswith("/") else "/", {})[body] = None
    return [re.compile(rf"{start}(?:{'|'.join(each)})\Z", re.DOTALL) for start, each in bodies.items()]


def _verbatim(pattern: str) -> str:
    """Return the pattern in which only wildcards and plain sets are special. Saved patterns can rely on that."""

    def rewrite(match: re.Match[str]) -> str:
        token = match[0]
        if len(token) == 1:
            return escape(token, keep="*?")
        negation = token[1] if token[1] in "!^" and len(token) > len("[!]") else ""
        members = re.sub(r"[^-]", r"\\\g<0>", token[1 + len(negation) : -1])
        return f"[{negation}{members}]"

    return _PLAIN_TOKEN.sub(rewrite, pattern)


def _problem(pattern: str) -> str | None:
    """Return why a pattern cannot mean what it seems to, and how to correct it."""
    try:
        options = alternatives(unicodedata.normalize("NFC", pattern))
    except InvalidPattern as error:
        return str(error)
    if WINDOWS and re.search(r"\\[*?]", pattern):
        return "no name on Windows has * or ?; separate names with /"
    mistakes = (problem for each in options for rule, problem in _MISTAKES.items() if re.search(rule, each))
    return next(mistakes, None) or next(filter(None, map(_foreign_form, options)), None)


def _foreign_form(option: str) -> str | None:
    """Return the correction for a Windows wildcard or a list. Both are valid syntax for an unlikely name."""
    if star := _WINDOWS_STAR.search(mask(option, keep=r"\*")):
        directory, rest = option[: star.start()], option[star.start() + 1 :]
        working = f"{directory}/{'' if rest in ('*', '*.*') else rest.replace(r'\*', '/*')}"
        return rf"\* is a literal star; separate names with / as in '{working}', or write [*] for a literal star"
    masked = mask(option)
    if group := _GROUP.search(masked):
        choices = re.sub(r" *[|,] *", ",", option[group.start() + 1 : group.end() - 1].strip())
        working = f"{option[: group.start()]}{{{choices}}}{option[group.end() :]}"
        return rf"parentheses do not list alternatives; write '{working}', or \( for a parenthesis"
    if _LIST.search(masked):
        items = ",".join(option[each.start() : each.end()] for each in _LIST_ITEM.finditer(masked))
        return f"a list would be taken for one name; write '{{{items}}}', or give each pattern separately"
    return None


def _items_of(pattern: str) -> list[str]:
    """Return the patterns between commas, semicolons or bars, or nothing if the pattern cannot be a list."""
    items = [pattern[each.start() : each.end()].strip() for each in _SEPARATED_ITEM.finditer(mask(pattern))]
    return items if len(items) > 1 and all(each.strip("*?/") for each in items) else []  # *,v is a name


def _meant_as_list(pattern: str, item: Item) -> AmbiguousExclusion:
    as_name = re.sub(r"(?<!\\)[,;|]", r"\\\g<0>", pattern)
    as_list = f"{{{','.join(_items_of(pattern))}}}"
    return AmbiguousExclusion(
        f"the exclusion {_quoted(pattern)} is one name, so it does not cover {_quoted(item.path)}; write "
        f"'{as_list}' for a list, or '{as_name}' for that name, and end a saved pattern with --drop-exclude"
    )


def _spellings(root: str) -> Iterator[str]:
    """Yield the ways in which a pattern can spell a local path."""
    for each in (root, os.path.abspath(root), os.path.realpath(root), _as_in_shell(root)):
        path = unicodedata.normalize("NFC", Path(each).as_posix())
        yield from (path, escape(path))


def _as_in_shell(root: str) -> str:
    """Return an absolute path that starts with ``$PWD``, which keeps the symlinks that led to this directory."""
    path = os.path.normpath(os.path.join(os.environ.get("PWD", ""), root))
    return path if os.path.realpath(path) == os.path.realpath(root) else root


def _exists_below(roots: Iterable[str], option: str) -> bool:
    """Return whether the names before a pattern's first wildcard are a path below one of the roots."""
    names = option.strip("/").split("/")
    fixed = [
        re.sub(r"\\(.)", r"\1", each)
        for each in takewhile(lambda name: not has_wildcards(re.sub(r"\\.", "", name)), names)
    ]
    return bool(fixed) and any(lexists(os.path.join(root, *fixed)) for root in roots)


def _quoted(pattern: str) -> str:
    return f"'{pattern}'" if pattern.isprintable() else repr(pattern)


def _read_patterns(path: str) -> Iterator[tuple[str, str]]:
    """Yield each pattern of a file with its location."""
    try:
        with open(path, encoding="utf-8-sig") as file:
            text = file.read()
    except OSError as error:
        raise UsageFailure(f"cannot read --exclude-from {path}: {error.strerror}") from error
    except UnicodeDecodeError as error:
        raise UsageFailure(f"--exclude-from {path} is not in UTF-8; save it as UTF-8") from error
    if not text.strip():  # a failed export leaves such a file
        raise UsageFailure(f"--exclude-from {path} is empty; if it should exclude nothing, add the line '# none'")
    for number, line in enumerate(text.split("\n"), 1):
        place = f"{path}, line {number}:"
        pattern = _PADDING.sub("", line)
        if not pattern or re.match(r"#+(\s|$)|#[-=*#]{2}", pattern):
            continue
        if pattern.startswith("#") or re.search(r"\s#(\s|$)", pattern):  # #recycle and #*# are common patterns
            raise UsageFailure(
                f"{place} {_quoted(pattern)} could be a comment or a pattern; put a comment on its own line after "
                r"'# ', or write \# for a literal #"
            )
        yield place, pattern
