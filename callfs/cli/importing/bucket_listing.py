"""Lists a bucket completely, or fails. botocore's paginator ends silently at a truncated page without a token."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from callfs.client import CallFSError

Listed = Mapping[str, Any]
"""An object with its ``Key``, or a common prefix with its ``Prefix``."""


def name_of(item: Listed) -> str:
    """Return the key or the prefix."""
    return str(item["Key"] if "Key" in item else item["Prefix"])


def list_bucket(client: Any, **query: Any) -> Iterator[Listed]:
    """
    Yield the objects and common prefixes that match a query, ordered by name.

    :raises CallFSError: the server does not continue a truncated listing.
    """
    page = client.list_objects_v2(**query)
    # A server without ListObjectsV2 responds as to ListObjects, and botocore then discards the marker.
    uses_markers = page.get("IsTruncated") and not page.get("NextContinuationToken")
    if uses_markers:
        page = client.list_objects(**query)
    seen: set[str] = set()
    last = None
    while True:
        items = sorted([*page.get("Contents", ()), *page.get("CommonPrefixes", ())], key=name_of)
        new = [item for item in items if name_of(item) != last]  # a common prefix can span two pages
        last = name_of(items[-1]) if items else last
        position = page.get("NextMarker" if uses_markers else "NextContinuationToken")
        if not page.get("IsTruncated", bool(position)):
            yield from new
            return
        if uses_markers:
            position = position or last
        if not position or position in seen:
            raise CallFSError("the listing is incomplete, because the server does not send its next page")
        seen.add(position)
        yield from new
        if uses_markers:
            page = client.list_objects(**query, Marker=position)
        else:
            page = client.list_objects_v2(**query, ContinuationToken=position)


def with_collisions(items: Iterator[Listed]) -> Iterator[tuple[Listed, bool]]:
    """Yield each item of an ordered listing, and whether it is an object with the name of a directory."""
    # "a.txt" sorts between "a" and "a/". Each waiting key is a prefix of the next one, so few keys wait.
    waiting: list[Listed] = []
    for item in items:
        while waiting and (directory := f"{name_of(waiting[-1])}/") <= name_of(item):
            yield waiting.pop(), directory == name_of(item)
        if "Key" in item:
            waiting.append(item)
        else:
            yield item, False
    for item in waiting:
        yield item, False
