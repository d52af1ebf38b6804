"""The names that a sync ignores on both sides."""

from __future__ import annotations

import re

from callfs.cli.files.excludes import Excludes

_ALWAYS_EXCLUDED = re.compile(
    r"""
    (?i:\.callfs-sync) | .*\.callfs-part
    | \..+\.sw[m-px] | \.\#.+ | \.~lock\..+\# | ~\$.+    # the locks of Vim, Emacs, LibreOffice and Microsoft Office
    """,
    re.VERBOSE | re.DOTALL,
)
_EXCLUDED_IN_ROOT = frozenset(("lost+found", ".sync-markers", "RCLONE_TEST"))
"""The last two belong to ``rclone bisync``, which other devices may still use."""


def is_excluded(excludes: Excludes, path: str, is_directory: bool) -> bool:
    """Return whether an entry is excluded by its own path, by the user's patterns or by the fixed ones."""
    return (
        _ALWAYS_EXCLUDED.fullmatch(path, path.rfind("/") + 1) is not None
        or path in _EXCLUDED_IN_ROOT
        or excludes.matches(path, is_directory)
    )
