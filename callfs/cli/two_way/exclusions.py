"""The names that a sync ignores on both sides."""

import re

from callfs.cli.files.excludes import Excludes
from callfs.cli.two_way.planning.litter import is_litter

_ALWAYS_EXCLUDED = re.compile(
    r"""
    (?i:\.callfs-sync) | .*\.callfs-part
    | \..+\.sw[m-px] | \.\#.+ | \.~lock\..+\# | ~\$.+    # the locks of Vim, Emacs, LibreOffice and Microsoft Office
    """,
    re.VERBOSE | re.DOTALL,
)
_EXCLUDED_IN_ROOT = re.compile(
    r"""
    \.sync-markers | RCLONE_TEST    # these belong to rclone bisync, which other devices may still use
    # The others are at the top of a volume.
    | lost\+found | \.Trash(-\d+)?
    | \.Trashes | \.Spotlight-V100 | \.fseventsd | \.TemporaryItems | \.DocumentRevisions-V100 | \.apdisk
    | (?i:\$RECYCLE\.BIN) | System\ Volume\ Information
    """,
    re.VERBOSE,
)


def is_excluded(excludes: Excludes, path: str, is_directory: bool) -> bool:
    """Return whether an entry is excluded by its own path, by the user's patterns or by the fixed ones."""
    return (
        _ALWAYS_EXCLUDED.fullmatch(path, path.rfind("/") + 1) is not None
        or _EXCLUDED_IN_ROOT.fullmatch(path) is not None
        or (not is_directory and is_litter(path))
        or excludes.matches(path, is_directory)
    )


def stays_excluded(excludes: Excludes, path: str, new_path: str) -> bool:
    """Return whether an excluded entry would also be excluded at another path, whichever type it has."""
    return all(
        is_excluded(excludes, new_path, is_directory)
        for is_directory in (False, True)
        if is_excluded(excludes, path, is_directory)
    )
