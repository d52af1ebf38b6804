"""
Privacy, and the intents with which a request says who should read its result.

:mod:`callfs.metadata.decisions.namespace.readers` applies them.
"""

import enum
from collections.abc import Sequence

from callfs import paths
from callfs.account_rules import HOMES
from callfs.grants import ANYONE, USER, settings_of
from callfs.model import Inode
from callfs.permissions import OTHERS_MAY_READ
from callfs.publishing import publication_of

OWNER_BITS = 0o700


class Intent(enum.StrEnum):
    """Who should read the result of a request. The values are stored and published."""

    KEEP = "keep"
    """The readers of the replaced file, or else those of the directory."""
    PRIVATE = "private"
    """Only the owner. The request is refused if that is impossible."""
    LOCAL = "local"
    """Like ``KEEP``, but the client's own file is closed to others; see :func:`ignores_local_modes`."""
    SOURCE = "source"
    """In a request, the source of a copy decides. In a command, it equals ``KEEP``."""


def is_private(mode: int) -> bool:
    """Return whether a mode keeps other users out."""
    return not mode & OTHERS_MAY_READ


def closed(mode: int) -> int:
    """Return a mode unchanged if it is private, and otherwise only the owner's permissions."""
    return mode if is_private(mode) else mode & OWNER_BITS


def intent_of_copy(chain: Sequence[Inode], destination: str) -> Intent:
    """Return the intent for a copy of the last inode of a chain, or ``SOURCE`` if it leaves a home or a share."""
    *ancestors, source = chain
    left = [each for each in ancestors if is_private(each.mode) and not paths.is_within(destination, each.path)]
    if is_private(source.mode) or not all(map(_is_home_or_share, left)):
        return Intent.PRIVATE
    return Intent.SOURCE if left else Intent.KEEP


def ignores_local_modes(chain: Sequence[Inode]) -> bool:
    """
    Return whether a new entry gets the readers of its directory although its local mode is closed.

    In a home or a share, somebody has chosen the readers, and a closed mode only reflects a umask. Elsewhere, or if
    ``anyone`` can read, ignoring the mode would expose a file such as ``id_rsa``.

    :param chain: the existing ancestors of the entry, root first.
    """
    is_inside = is_published = False
    for directory in chain:
        if is_private(directory.mode):
            is_inside, is_published = is_inside or _is_home_or_share(directory), False
        if ANYONE in settings_of(directory).grants or publication_of(directory).active_policy.downloads:
            is_published = True
    return is_inside and not is_published


def _is_home_or_share(directory: Inode) -> bool:
    is_shared = bool(settings_of(directory).grants.keys() - {USER + directory.owner})
    return is_shared or directory.path == paths.join(HOMES, directory.owner)
