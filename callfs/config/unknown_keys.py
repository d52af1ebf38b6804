"""Reports an unknown key or environment variable, and suggests the closest known one."""

from collections.abc import Collection, Mapping
from difflib import get_close_matches
from typing import Any

from callfs.config.schema import VALUE_TYPES
from callfs.config.sources import Origin, Problem


def unknown_key(key: str, known: Mapping[str, Any], origin: Origin) -> Problem:
    """
    Return the problem for an unknown key in a file.

    :param known: all keys or sections that could have been meant.
    """
    if inside := [other for other in VALUE_TYPES if "." not in key and other.partition(".")[2] == key]:
        return Problem(key, f"unknown here; indent it below its section: {inside[0]}", str(origin))
    near = _nearest(key, known)
    return Problem(key, f"unknown; the closest known key is {near}" if near else "unknown", str(origin))


def _nearest(key: str, known: Collection[str], separator: str = ".") -> str | None:
    """Return the best match: a similar name in the same section, the same name elsewhere, or any similar key."""
    section, _, name = key.rpartition(separator)
    names = {other.rpartition(separator)[2]: other for other in known if other.rpartition(separator)[0] == section}
    if alike := get_close_matches(name, names, n=1, cutoff=0.75):
        return names[alike[0]]
    if within := [other for other in names if f"_{name}_" in f"_{other}_"]:
        return names[min(within, key=len)]
    same = [other for other in known if other.rpartition(separator)[2] == name]
    return next(iter(same or get_close_matches(key, known, n=1)), None)


def unknown_variable(variable: str, stem: str, known: Collection[str]) -> str:
    """
    Return the warning for an environment variable that matches no known key.

    :param stem: the variable's name without the ``__FILE`` suffix.
    :param known: the variable names of all keys.
    """
    near = _nearest(stem, known, "__")
    hint = f"; the closest known variable is {near}" if near else ""
    return f"the environment variable {variable} is unknown and has no effect{hint}"
