"""Pages of S3 listings: a marker, a limit, and the grouping of keys into common prefixes."""

from dataclasses import dataclass, field
from typing import Protocol

_LAST_CHARACTER = "\U0010ffff"


@dataclass(frozen=True, kw_only=True)
class KeyRange:
    """
    The parameters of a listing. All of them are arbitrary text, not paths.

    :param delimiter: ends a common prefix at its first occurrence after ``prefix``. It is empty for a flat listing.
    :param marker: the key or common prefix after which the listing starts.
    :param limit: the maximum number of entries and common prefixes together.
    """

    prefix: str = ""
    delimiter: str = ""
    marker: str = ""
    limit: int = 1000

    def common_prefix(self, key: str) -> str | None:
        """Return the common prefix that stands for a key, if there is one."""
        end = key.find(self.delimiter, len(self.prefix)) if self.delimiter else -1
        return None if end < 0 else key[: end + len(self.delimiter)]


class Cursor[T](Protocol):
    """A source of entries that have the listing's prefix, in key order. Several entries may have the same key."""

    async def next(self) -> tuple[str, T] | None:
        """Return the next key and its entry, or ``None`` at the end."""

    def seek(self, key: str) -> None:
        """Skip the entries before a key. A cursor never moves backwards."""


@dataclass
class KeyPage[T]:
    """
    One page of a listing.

    :param last: the last key or common prefix, which is the marker for the next page.
    """

    entries: list[tuple[str, T]] = field(default_factory=list)
    common_prefixes: list[str] = field(default_factory=list)
    last: str = ""
    is_truncated: bool = False

    @property
    def last_entry(self) -> T | None:
        """The entry that ends the page, or ``None`` if a common prefix does."""
        return self.entries[-1][1] if self.entries and self.entries[-1][0] == self.last else None


async def read_page[T](cursor: Cursor[T], keys: KeyRange) -> KeyPage[T]:
    """
    Return the next page of a cursor.

    The cursor must start after the marker. Common prefixes that do not sort after the marker are omitted here.
    """
    page = KeyPage[T]()
    count, skipped = 0, None
    while keys.limit and (found := await cursor.next()) is not None:
        group = keys.common_prefix(found[0])
        if group is not None:
            cursor.seek(group + _LAST_CHARACTER)
            if group == skipped or group <= keys.marker:
                continue
            skipped = group  # keys that continue with the last character are still ahead
        if count == keys.limit:
            page.is_truncated = True
            break
        count += 1
        page.last = group or found[0]
        if group is None:
            page.entries.append(found)
        else:
            page.common_prefixes.append(group)
    return page


def storable_start(text: str) -> str:
    """Return the start of a marker that every store can compare: no stored name contains the next character."""
    return text[: next((index for index, each in enumerate(text) if each < " "), len(text))]
