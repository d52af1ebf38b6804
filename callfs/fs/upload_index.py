"""
Finds and sums unfinished uploads, so that one customer's request does not visit all others'.

An index is only in memory, and is derived from the uploads themselves. It needs no recovery or migration.
"""

from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from itertools import islice
from typing import Protocol

from callfs import paths
from callfs.fs.upload_limits import Uploader
from callfs.metadata.erase_orders import tag_of
from callfs.metadata.quotas import NOTHING, Totals, quotas_along, user_account
from callfs.model import Inode, Principal

USER_QUOTA = ""
"""What stands for a user's quota among the paths of directories that have one."""

_MAX_DEPTH = 8
"""The number of levels that are indexed. It limits the memory for an upload with a very deep path."""
_DEEPER = b""
"""The tag of all uploads that have further levels."""
_FEW = 16
"""The number of uploads up to which a directory's sum is computed for each query, which saves memory."""


def quota_holders(principal: Principal, chain: Sequence[Inode], path: str) -> list[str]:
    """Return :data:`USER_QUOTA` if the principal has one, then the directories with a quota, topmost first."""
    directories = [part[-1].path for part, _ in quotas_along(chain, path)]
    return directories if principal.quota is None else [USER_QUOTA, *directories]


def quota_scope(principal: Principal, chain: Sequence[Inode], path: str) -> str:
    """Return the directory that contains all uploads which can share a quota with one of a path."""
    return next(iter(quota_holders(principal, chain, path)), "") or paths.ROOT


class Indexed(Protocol):
    """An immutable description of an upload."""

    @property
    def id(self) -> str:
        """The upload's ID."""

    @property
    def uploader(self) -> Uploader:
        """The party that began it."""

    @property
    def place(self) -> str:
        """The path under which it is indexed."""

    @property
    def last_key_id(self) -> str | None:
        """The stored key or session that last added to it."""


type _Sums = dict[str | None, Totals]
"""Totals by the account of a user. ``None`` stands for all users."""


class UploadIndex[U: Indexed]:
    """Uploads by their place, party, user and last key. Results are in no particular order."""

    def __init__(self) -> None:
        self._by_id: dict[str, U] = {}
        self._by_tag: dict[bytes, dict[str, U]] = {}
        self._by_uploader: dict[Uploader, dict[str, U]] = {}
        self._by_user: dict[str, dict[str, U]] = {}
        self._by_top_level: dict[str, dict[str, U]] = {}
        # By user, then by last key. The user None stands for all users.
        self._by_key: dict[str | None, dict[str | None, dict[str, U]]] = {}
        # The results of total() for crowded directories, by directory and measure. Each change updates them.
        self._sums: dict[str, dict[Callable[[U], Totals], _Sums]] = {}

    def __len__(self) -> int:
        return len(self._by_id)

    def get(self, upload_id: str) -> U | None:
        """Return an upload, if it is in the index."""
        return self._by_id.get(upload_id)

    def put(self, upload: U) -> None:
        """Add or replace an upload."""
        if self._by_id.get(upload.id) != upload:
            self._change(self._by_id.get(upload.id), upload)

    def discard(self, upload_id: str) -> None:
        """Remove an upload, if it is in the index."""
        self._change(self._by_id.get(upload_id), None)

    def _change(self, old: U | None, new: U | None) -> None:
        if old is not None:
            del self._by_id[old.id]
            for tag in _tags(old.place):
                _leave(self._by_tag, tag, old.id)
            _leave(self._by_uploader, old.uploader, old.id)
            _leave(self._by_user, old.uploader.user, old.id)
            _leave(self._by_top_level, _top_level(old.place), old.id)
            for user in (None, old.uploader.user):
                _leave(self._by_key[user], old.last_key_id, old.id)
                if not self._by_key[user]:
                    del self._by_key[user]
            self._update_sums(old, is_added=False)
        if new is not None:
            self._by_id[new.id] = new
            for tag in _tags(new.place):
                self._by_tag.setdefault(tag, {})[new.id] = new
            self._by_uploader.setdefault(new.uploader, {})[new.id] = new
            self._by_user.setdefault(new.uploader.user, {})[new.id] = new
            self._by_top_level.setdefault(_top_level(new.place), {})[new.id] = new
            for user in (None, new.uploader.user):
                self._by_key.setdefault(user, {}).setdefault(new.last_key_id, {})[new.id] = new
            self._update_sums(new, is_added=True)

    def _update_sums(self, upload: U, is_added: bool) -> None:
        for directory in _levels(upload.place):
            if directory in self._sums and _is_below(upload.place, directory):
                for measure, sums in self._sums[directory].items():
                    _add(sums, upload, measure(upload) if is_added else -measure(upload))
                if tag_of(directory) not in self._by_tag:
                    del self._sums[directory]

    def count(self, uploader: Uploader) -> int:
        """Return the number of a party's uploads."""
        return len(self._by_uploader.get(uploader, ()))

    def of(self, uploader: Uploader) -> list[U]:
        """Return a party's uploads."""
        return list(self._by_uploader.get(uploader, {}).values())

    def top_levels(self) -> list[str]:
        """Return the distinct first names in the places of the uploads."""
        return list(self._by_top_level)

    def within(self, path: str, user: str | None = None) -> list[U]:
        """Return the uploads at and below a path, of all users or of one."""
        return _matching(self._candidates(path, user), path, user)

    def sent_by(self, principal: Principal, path: str = paths.ROOT) -> list[U]:
        """Return the uploads at and below a path that may be a principal's. A token has only its party's."""
        if principal.token is None:
            return self.within(path, principal.user)
        return _matching(self.of(Uploader.of(principal)), path, principal.user)

    def with_tag(self, tag: bytes) -> list[U]:
        """Return the uploads that may be within the path of a tag; see :mod:`callfs.metadata.erase_orders`."""
        return list((self._by_tag.get(tag) or self._by_tag.get(_DEEPER) or {}).values())

    async def maybe_abandoned(
        self, path: str, user: str | None, is_abandoned: Callable[[str | None], Awaitable[bool]]
    ) -> list[U]:
        """Like :meth:`within`, but omit the uploads of keys that are not abandoned, if that saves work."""
        by_key = self._by_key.get(user, {})
        if len(self._candidates(path, user)) > len(by_key):
            ended = [uploads for key_id, uploads in list(by_key.items()) if await is_abandoned(key_id)]
            if sum(map(len, ended)) < len(self._candidates(path, user)):
                return _matching((each for uploads in ended for each in uploads.values()), path, user)
        return self.within(path, user)

    def total(
        self, measure: Callable[[U], Totals], directory: str, account: str | None, without: Collection[str] = ()
    ) -> Totals:
        """
        Add up the uploads below a directory. Only the first query for a crowded directory visits them.

        :param measure: a pure function. It names the running sum, so it must be the same object in each call.
        :param account: the account of the only user whose uploads count, or ``None`` for all users.
        :param without: the IDs of uploads that do not count.
        """
        if (sums := self._sums.get(directory, {}).get(measure)) is None:
            uploads = self._candidates(directory, None)
            sums = _sum(measure, uploads, directory)
            if len(uploads) > _FEW and paths.depth(directory) <= _MAX_DEPTH:
                self._sums.setdefault(directory, {})[measure] = sums
        omitted = _sum(measure, (self._by_id[each] for each in without if each in self._by_id), directory)
        return sums.get(account, NOTHING) + -omitted.get(account, NOTHING)

    def _candidates(self, path: str, user: str | None) -> Collection[U]:
        """Return the smallest group that includes the result of :meth:`within`."""
        nearby = self._by_tag.get(tag_of(_levels(path)[: _MAX_DEPTH + 1][-1]), {})
        return (nearby if user is None else min(nearby, self._by_user.get(user, {}), key=len)).values()


def _leave[K, U](groups: dict[K, dict[str, U]], name: K, upload_id: str) -> None:
    del groups[name][upload_id]
    if not groups[name]:
        del groups[name]


def _matching[U: Indexed](uploads: Iterable[U], path: str, user: str | None) -> list[U]:
    return [each for each in uploads if paths.is_within(each.place, path) and user in (None, each.uploader.user)]


def _is_below(path: str, directory: str) -> bool:
    return path.startswith(paths.subtree_start(directory))


def _sum[U: Indexed](measure: Callable[[U], Totals], uploads: Iterable[U], directory: str) -> _Sums:
    sums: _Sums = {}
    for upload in uploads:
        if _is_below(upload.place, directory):
            _add(sums, upload, measure(upload))
    return sums


def _add(sums: _Sums, upload: Indexed, amount: Totals) -> None:
    for account in (None, user_account(upload.uploader.user)):
        sums[account] = sums.get(account, NOTHING) + amount
        if sums[account] == NOTHING:
            del sums[account]


def _top_level(path: str) -> str:
    return path[1:].partition("/")[0]


def _levels(path: str) -> list[str]:
    """Return the root, the indexed levels of a path, and one more if it is deeper."""
    return [*islice(paths.ancestors(path), _MAX_DEPTH + 1), path]


def _tags(path: str) -> list[bytes]:
    return [tag_of(each) if depth <= _MAX_DEPTH else _DEEPER for depth, each in enumerate(_levels(path))]
