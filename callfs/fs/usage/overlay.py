"""A write buffer over the ``usage/`` records."""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from itertools import islice
from typing import Any, cast

import msgspec

from callfs.fs.usage.records import TOTALS, USERS, UserTotals, member_name
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.quotas import USER_PREFIX, Totals
from callfs.metadata.records import DropRecords, RecordKind, SetRecord, Stored, key_range, prefix_range

_PAGE_SIZE = 200
_encode = msgspec.msgpack.Encoder().encode


class Overlay:
    """
    The usage records with buffered changes. Each record is read at most once.

    The reads form one consistent view only if ``job/usage`` has not changed since the first.

    :param is_cleared: whether to start without records, and to delete all stored ones.
    :ivar reads: the number of queries so far.
    """

    def __init__(self, metadata: IMetadataStore, is_cleared: bool) -> None:
        self._metadata = metadata
        self._is_cleared = is_cleared
        self._stored: dict[str, bytes] = {}
        self._values: dict[str, Any] = {}
        """The current values, where ``None`` is a record that does not exist."""
        self._changed: set[str] = set()
        self._members: defaultdict[str, dict[str, None]] = defaultdict(dict)
        """The existing members of each group that have been added or listed."""
        self._listed_until: dict[str, str | None] = {}
        """The last name that was listed in each group, or ``None`` after its last page."""
        self.reads = 0

    @property
    def change_count(self) -> int:
        """The maximum length of :meth:`writes`."""
        return len(self._changed) + self._is_cleared

    async def get[V](self, kind: RecordKind[V], name: str) -> V | None:
        """Return the current value of a record."""
        if not self.has_read(name):
            self.reads += 1
            found = await kind.read(self._metadata, name)
            self._values[name] = found and found.value
            if found is not None:
                self._stored[name] = found.data
        return cast("V | None", self._values.get(name))

    async def peek[V](self, kind: RecordKind[V], names: Sequence[str]) -> Sequence[V | None]:
        """Return the current values of many records. Those that were not known are read together, and not kept."""
        found: dict[str, V] = {}
        if unknown := [name for name in names if not self.has_read(name)]:
            self.reads += 1
            pages = await self._metadata.record_pages([key_range(kind.prefix + name) for name in unknown], 1)
            found = {record.name: record.value for page in pages for record in kind.decode(page)}
        return [self._values.get(name, found.get(name)) for name in names]

    def put(self, name: str, value: object) -> None:
        """Set a record that has been read or is known not to exist. ``None`` deletes it."""
        self._values[name] = value
        self._changed.add(name)

    def put_member(self, group: str, member: str, totals: Totals | None) -> None:
        """Set a group member, as :meth:`put` does."""
        self.put(member_name(group, member), totals)
        if totals is None:
            self._members[group].pop(member, None)
        else:
            self._members[group][member] = None

    async def pop_member(self, group: str, member: str) -> Totals | None:
        """Delete a group member, and return its value."""
        totals = await self.get(TOTALS, member_name(group, member))
        self.put_member(group, member, None)
        return totals

    async def any_member(self, group: str) -> str | None:
        """Return a member of a group, or ``None`` if it is empty."""
        members, prefix = self._members[group], member_name(group)
        while not members and not self._is_cleared and (after := self._listed_until.get(group, "")) is not None:
            self.reads += 1
            self._add_page(group, await TOTALS.read_page(self._metadata, prefix, after or None, _PAGE_SIZE))
        return next(reversed(members), None)

    def _add_page(self, group: str, page: Sequence[Stored[Totals]]) -> None:
        self._listed_until[group] = page[-1].name if len(page) == _PAGE_SIZE else None
        for record in page:
            self._stored.setdefault(record.name, record.data)
            if self._values.setdefault(record.name, record.value) is not None:
                self._members[group][record.name.removeprefix(member_name(group))] = None

    async def prefetch(self, kinds: Mapping[str, RecordKind[Any]], groups: Iterable[str] = ()) -> None:
        """
        Read records, and the first members of groups, in one query.

        :param kinds: the kinds of the records, by name.
        """
        names = [name for name in kinds if name not in self._values]
        unlisted = [group for group in groups if group not in self._listed_until]
        if self._is_cleared or not (names or unlisted):
            return
        self.reads += 1
        ranges = [key_range(TOTALS.prefix + name) for name in names]
        ranges += [prefix_range(TOTALS.prefix + member_name(group)) for group in unlisted]
        pages = iter(await self._metadata.record_pages(ranges, _PAGE_SIZE))
        for name in names:
            self._values[name] = None
            for record in kinds[name].decode(next(pages)):
                self._values[name], self._stored[name] = record.value, record.data
        for group in unlisted:
            self._add_page(group, TOTALS.decode(next(pages)))

    def next_members(self, group: str, limit: int) -> list[str]:
        """Return the known members of a group that :meth:`any_member` returns next."""
        return list(islice(reversed(self._members[group]), limit))

    def has_read(self, name: str) -> bool:
        """Return whether :meth:`get` needs no query for a record."""
        return name in self._values or self._is_cleared

    async def user_totals(self) -> dict[str, UserTotals]:
        """Return the records of all users."""
        self.reads += 1
        async for record in USERS.read_all(self._metadata, USER_PREFIX):
            self._stored.setdefault(record.name, record.data)
            self._values.setdefault(record.name, record.value)
        return {name: value for name, value in self._values.items() if name.startswith(USER_PREFIX) and value}

    def writes(self) -> list[SetRecord | DropRecords]:
        """Return the effects that store the changes."""
        writes: list[SetRecord | DropRecords] = []
        if self._is_cleared:
            writes.append(DropRecords(*prefix_range(TOTALS.prefix)))
        for name in sorted(self._changed):
            value = self._values[name]
            old, new = self._stored.get(name), None if value is None else _encode(value)
            if old != new:
                writes.append(SetRecord(TOTALS.prefix + name, old, new))
        return writes
