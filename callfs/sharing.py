"""
The sharing policy of a directory, and the intents with which a request says who should read its result.

:mod:`callfs.metadata.decisions.namespace.readers` combines the two.
"""

import enum
from collections.abc import Sequence

from callfs import paths
from callfs.account_rules import HOMES
from callfs.grants import USER, settings_of
from callfs.model import Inode
from callfs.permissions import OTHERS_MAY_READ

SHARING_ATTRIBUTE = ":sharing"
OWNER_BITS = 0o700


class Sharing(enum.StrEnum):
    """The sharing policy, which subdirectories inherit. The values are stored and published."""

    MODES = "modes"
    """A mode that a client copies from another file also decides who can read."""
    EXPLICIT = "explicit"
    """Only sharing actions change who can read."""


class Intent(enum.StrEnum):
    """Who should read the result of a request. The values are stored and published."""

    KEEP = "keep"
    """The readers of the replaced file, or else those of the directory."""
    PRIVATE = "private"
    """Only the owner. The request is refused if that is impossible."""
    LOCAL = "local"
    """The client's own file is not readable by others."""
    SOURCE = "source"
    """In a request, the source of a copy decides. In a command, the copy leaves a home or a share."""


def own_sharing(directory: Inode) -> Sharing | None:
    """Return the policy that a directory sets itself."""
    if directory.headers and SHARING_ATTRIBUTE in directory.headers:
        return Sharing(directory.headers[SHARING_ATTRIBUTE])
    return None


def is_explicit(chain: Sequence[Inode]) -> bool:
    """Return whether explicit sharing is in effect at the end of a chain of inodes, root first."""
    for inode in reversed(chain):
        if (sharing := own_sharing(inode)) is not None:
            return sharing is Sharing.EXPLICIT
    return False


def is_private(mode: int) -> bool:
    """Return whether a mode keeps other users out."""
    return not mode & OTHERS_MAY_READ


def closed(mode: int) -> int:
    """Return a mode unchanged if it is private, and otherwise only the owner's permissions."""
    return mode if is_private(mode) else mode & OWNER_BITS


def intent_of_copy(chain: Sequence[Inode], destination: str) -> Intent:
    """Return the intent for the command that copies the last inode of a chain to a path."""
    *ancestors, source = chain
    left = [each for each in ancestors if is_private(each.mode) and not paths.is_within(destination, each.path)]
    if is_private(source.mode) or not all(map(_is_home_or_share, left)):
        return Intent.PRIVATE
    return Intent.SOURCE if left else Intent.KEEP


def _is_home_or_share(directory: Inode) -> bool:
    is_shared = bool(settings_of(directory).grants.keys() - {USER + directory.owner})
    return is_shared or directory.path == paths.join(HOMES, directory.owner)
