"""The ``Cache-Control`` of a response that is derived from a file, such as a thumbnail (RFC 9111)."""

import re

from callfs.model import Inode
from callfs.web.semantics.representation import REVALIDATE

_RESTRICTIONS = frozenset(("no-store", "no-cache", "must-revalidate", "no-transform"))
_FRESHNESS = re.compile(r'immutable|(max-age|stale-while-revalidate|stale-if-error)="?[0-9]+"?')


def stored_policy(inode: Inode) -> str:
    """Return the ``Cache-Control`` of the file itself."""
    return (inode.headers or {}).get("cache-control", REVALIDATE)


def private_policy(inode: Inode, *, may_be_fresh: bool) -> str:
    """
    Return the file's policy for a response that depends on credentials, and so is not for shared caches.

    :param may_be_fresh: whether the response may be reused for as long as the file. Otherwise, only the file's
        restrictions apply, and each use is revalidated.
    """
    directives = [each.strip(" \t") for each in stored_policy(inode).lower().split(",")]
    kept = [each for each in directives if each in _RESTRICTIONS or (may_be_fresh and _FRESHNESS.fullmatch(each))]
    if not any(each.startswith(("no-store", "no-cache", "max-age")) for each in kept):
        kept.insert(0, REVALIDATE)
    return ", ".join(("private", *kept))
