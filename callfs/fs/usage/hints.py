"""Remembers which directories have quotas, so that a write can bring their totals at its first attempt."""

from collections.abc import Mapping, Sequence
from itertools import pairwise

from callfs import paths
from callfs.metadata.quotas import NEW_DIRECTORY, has_child_quota, quotas_along
from callfs.model import Inode, Quota

_PATH_SECONDS = 60.0
_QUOTA_SECONDS = 1.0
_MAX_ACCOUNTS = 10_000


class QuotaHints:
    """
    The quotas that one process has recently seen. Times are in seconds.

    A wrong hint costs a query or a rejected command, because the decision reads the quotas itself.
    """

    def __init__(self) -> None:
        self._accounts: dict[str, str] = {}
        """The accounts of the directories that had a quota, by path."""
        self._quotas: dict[str, tuple[Quota, float]] = {}
        """The quota of each account, and when it was read."""
        self._parents: set[str] = set()
        """The paths of the directories that had a child quota."""
        self._expires_seconds = 0.0

    def accounts_above(self, path: str, now: float) -> list[str]:
        """Return the accounts of the ancestors of a path that probably have a quota."""
        if not self._accounts:
            return []
        self._expire(now)
        return [self._accounts[each] for each in paths.ancestors(path) if each in self._accounts]

    def quota_of(self, account: str, now: float) -> Quota | None:
        """Return the quota that an account had within the last second, or ``None`` if that is unknown."""
        known = self._quotas.get(account)
        return known[0] if known is not None and now <= known[1] + _QUOTA_SECONDS else None

    def lacks_child(self, path: str, now: float) -> bool:
        """Return whether a path is probably under a child quota, and :meth:`note_chain` is due for it."""
        if not self._parents:
            return False
        self._expire(now)
        ancestors = tuple(paths.ancestors(path))
        children = (child for parent, child in pairwise(ancestors) if parent in self._parents)
        return any(self.quota_of(self._accounts.get(child, ""), now) is None for child in children)

    def note_accounts(self, accounts_by_path: Mapping[str, str], now: float) -> None:
        """Remember the directories whose totals a decision has asked for."""
        self._expire(now)
        self._accounts.update(accounts_by_path)

    def note_chain(self, chain: Sequence[Inode], path: str, now: float) -> None:
        """Remember the quotas along a path, given its existing inodes."""
        self._expire(now)
        self._parents.update(each.path for each in chain if has_child_quota(each))
        for part, quota in quotas_along(chain, path):
            if (directory := part[-1]).id == NEW_DIRECTORY:
                self._accounts.pop(directory.path, None)
            else:
                self._accounts[directory.path] = directory.id
                self._quotas[directory.id] = quota, now

    def note_quota(self, account: str, quota: Quota, parent: Inode | None, now: float) -> None:
        """Remember the quota of a directory that was read by its ID, together with its parent."""
        self._quotas[account] = quota, now
        if parent is not None and has_child_quota(parent):
            self._parents.add(parent.path)

    def _expire(self, now: float) -> None:
        if now >= self._expires_seconds:
            self._expires_seconds = now + _PATH_SECONDS
            self._parents.clear()
        elif len(self._quotas) < _MAX_ACCOUNTS:
            return
        self._accounts.clear()
        self._quotas.clear()
