"""Read queries of the Redis store. Each script call sees one consistent state and changes nothing."""

from collections.abc import Callable, Sequence
from functools import partial
from itertools import batched

from callfs import paths
from callfs.errors import CallFSError
from callfs.metadata.export_format import Record
from callfs.metadata.interfaces import StoredFile, StoreStatistics
from callfs.metadata.records import Row
from callfs.metadata.redis.export import export
from callfs.metadata.redis.facts import decode_chain
from callfs.metadata.redis.lua import EXPORT, PAGES, POINT, VERIFY
from callfs.metadata.redis.records import (
    ERASURE_LOCATION,
    blob_from,
    decode_reply,
    encode_placement,
    garbage_from,
    garbage_queue_name,
    inode_from,
    inodes_from_members,
    instance_from,
    link_from,
    packed_id,
    packed_ids,
    rows_from,
)
from callfs.metadata.search import Found, Search
from callfs.metadata.selections import Selection
from callfs.model import BlobRef, Garbage, Inode, Instance, Link, LocalPlacement, Principal
from callfs.permissions import passes_ancestors
from callfs.redis.connection import Argument
from callfs.redis.errors import RedisFault
from callfs.redis.pool import RedisPool, Script

_VERIFY_BATCH_SIZE = 500
_VERIFY_SECTIONS = ("tree", "removed", "inodes", "links")
_BLOB_LOOKUP_BATCH_SIZE = 1000

_SEARCH_PAGE_SIZE = 500


class RedisQueries:
    """
    The read queries of one store.

    :param key: the prefix of all keys.
    :param report_fault: reports a fault to the operator, and returns the error for the caller.
    """

    def __init__(
        self, pool: RedisPool, key: str, store_id: str, report_fault: Callable[[RedisFault], CallFSError]
    ) -> None:
        self._pool = pool
        self._keys = (key,)
        self._store_id = store_id
        self._report_fault = report_fault

    async def _run_script(self, script: Script, *args: Argument) -> bytes:
        try:
            reply: bytes = await self._pool.run_idempotent(
                script, self._keys, self._store_id, *args, deadline=self._pool.deadline()
            )
        except RedisFault as fault:
            raise self._report_fault(fault) from fault
        return reply

    async def check(self) -> None:
        """Check that the server responds and holds this store."""
        await self._run_script(POINT, "check")

    async def get(self, path: str) -> Inode | None:
        """Return the inode at ``path``."""
        parts = decode_reply(await self._run_script(POINT, "get", path))
        return inode_from(parts[0], path, parts[1]) if parts else None

    async def get_with_content(self, path: str, seen_by: Principal | None) -> StoredFile | None:
        """Return the inode at ``path`` and its inline content, if the inode is visible to the principal."""
        content, *parts = decode_reply(await self._run_script(POINT, "file", path))
        chain = decode_chain(path, parts)
        if chain[-1].path != path or not (seen_by is None or passes_ancestors(seen_by, chain)):
            return None
        return StoredFile(chain[-1], next(iter(decode_reply(content)), None))

    async def get_content(self, blob_id: str) -> bytes | None:
        """Return the content of a blob that is stored in Redis."""
        return next(iter(decode_reply(await self._run_script(POINT, "content", blob_id))), None)

    async def get_by_id(self, inode_id: str) -> Inode | None:
        """Return the inode with this ID."""
        return _decode_found_inode(decode_reply(await self._run_script(POINT, "by_id", packed_id(inode_id))))

    async def get_by_blob(self, blob_id: str) -> Inode | None:
        """Return the file that references this blob."""
        return _decode_found_inode(decode_reply(await self._run_script(POINT, "by_blob", blob_id)))

    async def get_chain(self, path: str) -> Sequence[Inode]:
        """Return the inodes that exist for ``path`` and its ancestors."""
        return decode_chain(path, decode_reply(await self._run_script(PAGES, "chain", path)))

    async def list_children(self, directory_id: str, after_name: str, limit: int) -> Sequence[Inode]:
        """Return a page of a directory's children."""
        args = (packed_id(directory_id), after_name, limit)
        directory, *parts = decode_reply(await self._run_script(PAGES, "children", *args))
        return list(inodes_from_members(parts, directory.decode()))

    async def walk(self, directory: str, after_path: str, max_depth: int | None, limit: int) -> Sequence[Inode]:
        """Return a page of a directory's descendants."""
        deepest = "" if max_depth is None else paths.depth(directory) + 1 + max_depth
        reply = await self._run_script(PAGES, "walk", directory, after_path, deepest, limit)
        return list(inodes_from_members(decode_reply(reply)))

    async def search(self, directory: str, after_path: str, step: Search) -> Found:
        """Return a page of a directory's descendants, whether or not they match."""
        size = min(step.max_examined, max(step.max_matches, _SEARCH_PAGE_SIZE))
        page = await self.walk(directory, after_path, None, size + 1)
        return Found(page[:size], 0, len(page) <= size, is_filtered=False)

    async def walk_below(self, directory_id: str, after_path: str, limit: int) -> Sequence[Inode]:
        """Return a page of the descendants of the directory with this ID."""
        reply = await self._run_script(PAGES, "walk_below", packed_id(directory_id), after_path, limit)
        return list(inodes_from_members(decode_reply(reply)))

    async def records(self, start: str, end: str, reverse: bool, limit: int) -> Sequence[Row]:
        """Return a page of the record table."""
        return rows_from(await self._run_script(POINT, "records", start, end, limit, "reverse" if reverse else ""))

    async def record_groups(self, start: str, end: str) -> Sequence[str]:
        """Return the groups of the keys in a range."""
        return [name.decode() for name in decode_reply(await self._run_script(POINT, "record_groups", start, end))]

    async def count_records(self, start: str, end: str) -> int:
        """Return the number of records in a range."""
        return int(decode_reply(await self._run_script(POINT, "count_records", start, end))[0])

    async def get_link(self, token_hash: bytes) -> Link | None:
        """Return the link with this token hash."""
        (record,) = decode_reply(await self._run_script(POINT, "link", token_hash))
        return link_from(token_hash, record) if record else None

    async def links_to(self, inode_ids: Sequence[str]) -> Sequence[Link]:
        """Return all links to these inodes."""
        parts = decode_reply(await self._run_script(POINT, "links_to", *inode_ids))
        return [link_from(key, record) for key, record in zip(parts[::2], parts[1::2], strict=True)]

    async def list_links(self, created_by: str, after: tuple[int, bytes], limit: int) -> Sequence[Link]:
        """Return a page of a user's links."""
        found: list[Link] = []
        position = b"start"
        while position and len(found) < limit:
            reply = await self._run_script(POINT, "links_of", created_by, after[0], position)
            position, *parts = decode_reply(reply)
            links = (link_from(key, record) for key, record in zip(parts[::2], parts[1::2], strict=True))
            found += [link for link in links if (link.expires_at, link.token_hash) > after]
        return found[:limit]

    async def garbage(self, now: int, kind: str, instance_id: str | None, limit: int) -> Sequence[Garbage]:
        """Return a page of the garbage queue."""
        parts = decode_reply(
            await self._run_script(PAGES, "garbage", garbage_queue_name(kind, instance_id), now, limit)
        )
        return [garbage_from(number, record) for number, record in zip(parts[::2], parts[1::2], strict=True)]

    async def with_foreign_entries(self, directory_ids: Sequence[str]) -> frozenset[str]:
        """Return the IDs of those directories that have foreign entries."""
        by_stored_id = {packed_id(each): each for each in directory_ids}
        reply = await self._run_script(PAGES, "with_foreign_entries", *by_stored_id)
        return frozenset(by_stored_id[each] for each in decode_reply(reply))

    async def select(self, selection: Selection, owner: str | None, limit: int) -> None:
        """Report that there is no index."""

    async def named_blobs(self, blob_ids: Sequence[str], with_garbage: bool = True) -> frozenset[str]:
        """See :meth:`IMetadataStore.named_blobs`."""
        referenced: set[str] = set()
        for batch in batched(blob_ids, _BLOB_LOOKUP_BATCH_SIZE, strict=False):
            reply = await self._run_script(PAGES, "named", int(with_garbage), *batch)
            referenced.update(blob_id.decode() for blob_id in decode_reply(reply))
        return frozenset(referenced)

    async def condemned_blobs(self, before_at: int, after_id: str, limit: int) -> Sequence[str]:
        """Return a page of the condemned blobs."""
        reply = await self._run_script(PAGES, "condemned", before_at, after_id, limit)
        return [blob_id.decode() for blob_id in decode_reply(reply)]

    async def list_blobs(self, after_id: str, instance_id: str | None, limit: int) -> Sequence[tuple[BlobRef, str]]:
        """
        Return a page of referenced blobs, optionally of one node only. Each copy and shard is a separate entry.
        """
        location = "" if instance_id is None else encode_placement(LocalPlacement(instance_id))
        parts = decode_reply(await self._run_script(PAGES, "blobs", after_id, limit, location))
        found = []
        for blob_id, path, record in zip(parts[::3], parts[1::3], parts[2::3], strict=True):
            blob = blob_from(record)
            (copy,) = (copy for copy in blob.copies() or blob.stored_blobs() if copy.id == blob_id.decode())
            found.append((BlobRef(copy.id, copy.size, copy.sha256, copy.placement), paths.shortened(path.decode())))
        return found

    async def instances(self) -> Sequence[Instance]:
        """Return all nodes that have ever registered, sorted by ID."""
        parts = decode_reply(await self._run_script(POINT, "instances"))
        found = [instance_from(key.decode(), record) for key, record in zip(parts[::2], parts[1::2], strict=True)]
        return sorted(found, key=lambda node: node.id)

    async def applied_commands(self, command_ids: Sequence[bytes]) -> tuple[float, Sequence[bytes]]:
        """See :data:`callfs.metadata.receipts.LookUp`."""
        server_time, *applied = decode_reply(await self._run_script(POINT, "applied", *command_ids))
        return int(server_time) / 1_000_000, applied

    async def has_garbage(self) -> bool:
        """Return whether the garbage queue has any entry."""
        return await self.count_garbage() > 0

    async def count_garbage(self) -> int:
        """Return the length of the garbage queue."""
        return (await self.statistics()).garbage

    async def statistics(self) -> StoreStatistics:
        """Return the store-wide counts that the scripts maintain."""
        files, directories, size, _, links, garbage = await self._counts()
        return StoreStatistics(files, directories, size, links, garbage)

    async def _counts(self) -> list[int]:
        return [int(count) for count in decode_reply(await self._run_script(POINT, "statistics"))]

    async def export(self, consume: Callable[[Sequence[Record]], None]) -> None:
        """Pass all records to ``consume``."""
        await export(partial(self._run_script, EXPORT), consume)

    async def verify(self) -> Sequence[str]:
        """
        Check the store's invariants in batches, and return the violations.

        Each batch sees one consistent view, and all checks of an entry are in the same batch. The stored counts are
        compared only if they did not change during the check.
        """
        before = await self._counts()
        locations = decode_reply(await self._run_script(POINT, "places"))
        parts = [
            *((section, b"") for section in _VERIFY_SECTIONS),
            *(("blobs", location) for location in (*locations, ERASURE_LOCATION)),
        ]
        seen, findings = [0, 0, 0], []
        for section, location in parts:
            at, pending = b"", [location]
            while at or pending:
                location = location if at else pending.pop()
                at, deeper, *rest = decode_reply(
                    await self._run_script(VERIFY, section, at, _VERIFY_BATCH_SIZE, location)
                )
                pending += packed_ids(deeper)
                seen = [total + int(count) for total, count in zip(seen, rest[:3], strict=True)]
                findings += [finding.decode("utf-8", "replace") for finding in rest[3:]]
        if before == await self._counts() and before[:3] != seen:
            findings.append(f"the counts of files, directories and bytes are {before[:3]}, not {seen}")
        return findings


def _decode_found_inode(parts: Sequence[bytes]) -> Inode | None:
    """Decode a reply of path, record and ID into an inode. Return ``None`` for an empty reply."""
    return inode_from(parts[2], parts[0].decode(), parts[1]) if parts else None
