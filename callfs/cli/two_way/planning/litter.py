"""
The files that file managers write into the directories that they show.

They are excluded, but unlike other excluded entries they are deleted with their directory.
"""

import re

_LITTER = re.compile(
    r"""
    \.DS_Store | \._.+ | Icon\r                # the Finder, its AppleDouble files and a directory's own icon
    | (?i: desktop\.ini | (eh)?thumbs\.db )    # Windows Explorer
    | \.directory                              # KDE's Dolphin
    """,
    re.VERBOSE | re.DOTALL,
)


def is_litter(path: str) -> bool:
    """Return whether a file at a path is litter."""
    return _LITTER.fullmatch(path, path.rfind("/") + 1) is not None
