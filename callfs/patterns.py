r"""
The one syntax of shell patterns: ``*``, ``**``, ``?``, ``[a-z]``, ``[[:digit:]]``, ``{a,b}`` and ``\[``.

A pattern that silently matches nothing protects nothing. :func:`alternatives` therefore refuses the syntax of other
tools, and what looks like a typing error. wcmatch and pathspec take those literally, and their ``**`` matches
slashes only as a whole segment. ``callfs/web/ui/static/common/words.js`` has the same syntax.
"""

import re
import string
from collections.abc import Callable
from functools import lru_cache

MAX_ALTERNATIVES = 100
MAX_EXPANDED_CHARACTERS = 8192
MAX_EXPANDED_SETS = 64
"""
The most sets with non-ASCII characters in an expansion. Each range of a set counts, because ``re`` compiles it
character by character, for up to a few milliseconds. Other sets are cheap, so the length limits them enough.
"""

type Fold = Callable[[str], str]
"""A function that removes the differences which a match ignores, such as case."""

_CLASSES = {
    "alnum": "0-9A-Za-z",
    "alpha": "A-Za-z",
    "blank": " \t",
    "cntrl": "\x00-\x1f\x7f",
    "digit": "0-9",
    "graph": "!-~",
    "lower": "a-z",
    "print": " -~",
    "punct": "!-/:-@[-`{-~",
    "space": "\t-\r ",
    "upper": "A-Z",
    "xdigit": "0-9A-Fa-f",
}
_CLASS = re.compile(r"\[:(\w*):\]")
_SET = r"\[[!^]?+\]?+(?:\[:\w*:\]|\\.|[^\]/\\])*+\]"
_ATOM = re.compile(rf"{_SET}|\\.|\*\*/|\*\*?|[^][*?\\{{}},]+|.", re.DOTALL)
_MEMBER = re.compile(r"\[:(\w*):\]|\\?(.)(?:-\\?(.))?", re.DOTALL)
_WILDCARDS = ("*", "**", "**/", "?")
_ESCAPABLE = frozenset(string.punctuation + " ") - {".", "/", "_"}
"""Before any other character, a backslash is a Windows separator or belongs to a regular expression."""

# These are searched in a pattern whose sets and escapes are masked.
_REFUSED = {
    r"[\x00-\x1f\x7f]": "it contains a control character, such as a carriage return; remove it, or write ? for it",
    r"\[": r"a [ is not closed within its name; write \[ for a literal one",
    r"\\": r"it ends in a backslash; write \\ for a literal one",
    r"\{[^}]*(, | ,)": r"a space beside a comma would be part of the name; remove it, or write '\ ' for it",
    r"\{\{[^,]*\}\}": "regular expressions are not supported; use wildcards",
    r"\{\w+\.\.\w+(\.\.\d+)?\}": "sequences such as {1..3} are not supported; write {1,2,3} or [1-3]",
    r"[?*+]\([^)]*\||[@!]\(.*\)": r"extended globs are not supported; write {a,b}, or \( for a parenthesis",
}


class InvalidPattern(ValueError):
    """A pattern is malformed or has unsupported syntax. The message says how to correct it."""


def escape(text: str, keep: str = "") -> str:
    """Return the pattern that matches only a text, except that the characters in ``keep`` retain their meaning."""
    return "".join(f"\\{each}" if each in r"*?[]{}(\," and each not in keep else each for each in text)


def has_wildcards(text: str) -> bool:
    """Return whether a text would match something other than itself as a pattern."""
    return re.search(rf"[*?]|{_SET}|\{{.*,.*\}}", text, re.DOTALL) is not None


def mask(pattern: str, keep: str = "") -> str:
    """Return a pattern of equal length with ``_`` over its sets and escapes, except the escape ``keep``."""
    atoms = _ATOM.findall(pattern)
    return "".join(
        "_" * len(each) if each != keep and (_is_set(each) or _is_escape(each)) else each for each in atoms
    )


def alternatives(pattern: str) -> list[str]:
    """
    Check a pattern, and return those that its braces stand for. Braces without a comma are literal, as in a shell.

    :raises InvalidPattern: the pattern is malformed or has unsupported syntax.
    """
    atoms = _ATOM.findall(pattern)
    masked = mask(pattern)
    for expression, problem in _REFUSED.items():
        if re.search(expression, masked):
            raise InvalidPattern(problem)
    for atom in atoms:
        if _is_set(atom):
            _check_set(atom)
        elif _is_escape(atom) and atom[1] not in _ESCAPABLE:
            raise InvalidPattern(r"a backslash only escapes a special character; separate names with /")
    expanded = _expand(atoms)
    if len(expanded) > 1:
        _check_size(expanded)
    return expanded


def translate(alternative: str, *, is_path: bool = False, fold: Fold = str) -> str:
    """
    Return the regular expression for one of :func:`alternatives`. It is not anchored, and needs ``re.DOTALL``.

    :param is_path: whether only ``**`` matches a slash. Otherwise the match takes no exponential time.
    :param fold: is applied to the literal parts. The caller applies it to the text.
    """
    one = "[^/]" if is_path else "."
    # Each piece is a wildcard of variable length, and the expression for the fixed text that follows it.
    stars, fixed = [""], [""]
    for atom in _ATOM.findall(alternative):
        if atom.startswith("*"):
            stars.append(atom if is_path else "*")
            fixed.append("/" if atom == "**/" and not is_path else "")
        elif atom == "?":
            fixed[-1] += one
        elif _is_set(atom):
            fixed[-1] += ("(?!/)" if is_path else "") + _translate_set(atom, fold)
        else:
            fixed[-1] += re.escape(fold(atom[1] if _is_escape(atom) else atom))
    parts = []
    for star, text, following in zip(stars, fixed, [*stars[1:], ""], strict=True):
        if star == "*" and following in ("*", "**"):
            parts.append(f"(?>{one}*?{text})")  # the first occurrence is the best, so never backtrack
        else:
            parts.append({"": "", "*": f"{one}*", "**": ".*", "**/": "(?:.*/)?"}[star] + text)
    return "".join(parts)


def literals(alternative: str, fold: Fold = str) -> list[str]:
    """Return texts that every match of one of :func:`alternatives` contains."""
    atoms = _ATOM.findall(alternative)
    return [fold(each) for each in atoms if not (each in _WILDCARDS or _is_set(each) or _is_escape(each))]


@lru_cache(256)
def compile_pattern(pattern: str) -> re.Pattern[str]:
    """
    Return an expression that matches a whole name. Case matters.

    :raises InvalidPattern: the pattern is malformed or has unsupported syntax.
    """
    return re.compile(rf"(?:{'|'.join(map(translate, alternatives(pattern)))})\Z", re.DOTALL)


def is_valid(pattern: str) -> bool:
    """Return whether :func:`alternatives` accepts a pattern."""
    try:
        alternatives(pattern)
    except InvalidPattern:
        return False
    return True


def _is_set(atom: str) -> bool:
    return len(atom) > 1 and atom[0] == "["


def _is_escape(atom: str) -> bool:
    return len(atom) > 1 and atom[0] == "\\"


def _members(atom: str) -> str:
    return atom[2 if atom[1] in "!^" else 1 : -1]


def _check_set(atom: str) -> None:
    if _CLASS.fullmatch(atom):
        raise InvalidPattern(f"a class needs two pairs of brackets; write [{atom}]")
    if re.search(r"(?<!\\)\[(:|([=.]).+\2$)", _CLASS.sub("", _members(atom))):
        raise InvalidPattern(f"{atom} is not supported; list the characters, or use a class such as [[:digit:]]")
    for name, low, high in _MEMBER.findall(_members(atom)):
        if not low and name not in _CLASSES:
            raise InvalidPattern(f"[:{name}:] is not a class; use one of {', '.join(_CLASSES)}")
        if high and high < low:
            raise InvalidPattern(rf"the range {low}-{high} is reversed; write \[ for a literal bracket")


def _check_size(expanded: list[str]) -> None:
    """Refuse an expansion that would take much longer to compile than the length of its pattern suggests."""
    if sum(map(len, expanded)) > MAX_EXPANDED_CHARACTERS:
        raise InvalidPattern(f"its braces stand for more than {MAX_EXPANDED_CHARACTERS} characters; use wildcards")
    sets = (atom for each in expanded for atom in _ATOM.findall(each) if _is_set(atom) and not atom.isascii())
    if sum(max(each.count("-"), 1) for each in sets) > MAX_EXPANDED_SETS:
        raise InvalidPattern(
            f"its braces stand for more than {MAX_EXPANDED_SETS} sets or ranges of non-ASCII characters; use ?"
        )


def _translate_set(atom: str, fold: Fold) -> str:
    ranges = []
    for name, low, high in _MEMBER.findall(_members(atom)):
        if not low:
            ranges += [(first, last or first) for _, first, last in _MEMBER.findall(fold(_CLASSES[name]))]
        elif not high:
            ranges += [(each, each) for each in fold(low)]
        else:  # folding can turn one character into none or several
            ranges.append((fold(low)[-1:] or low, fold(high)[:1] or high))
    members = "".join(f"{re.escape(low)}-{re.escape(high)}" for low, high in ranges if low <= high)
    is_negated = atom[1] in "!^"
    if not members:
        return "." if is_negated else "(?!)"
    return f"[{'^' if is_negated else ''}{members}]"


def _expand(atoms: list[str]) -> list[str]:
    # For the pattern and each open brace: the texts of the finished options, and those of the current one.
    levels: list[tuple[list[str], list[str]]] = [([], [""])]
    for atom in atoms:
        if atom == "{":
            levels.append(([], [""]))
            continue
        if atom == "," and len(levels) > 1:
            levels[-1] = ([*levels[-1][0], *levels[-1][1]], [""])
            continue
        endings = [atom]
        if atom == "}" and len(levels) > 1:
            finished, current = levels.pop()
            endings = finished + current if finished else [f"{{{each}}}" for each in current]
        finished, current = levels[-1]
        if len(finished) + len(current) * len(endings) > MAX_ALTERNATIVES:
            raise InvalidPattern(f"its braces stand for more than {MAX_ALTERNATIVES} patterns; use wildcards")
        current[:] = [start + end for start in current for end in endings]
    if len(levels) > 1:
        raise InvalidPattern(r"a { is not closed; write \{ for a literal one")
    return list(dict.fromkeys(levels[0][1]))
