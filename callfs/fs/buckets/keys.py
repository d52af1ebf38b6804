"""
The keys of a bucket, in S3's order.

A walk of the tree returns a directory at ``name``, but its key is ``name/``, which sorts after siblings such as
``name.txt``. Each directory therefore stays *pending* until the walk passes its key. The next entry then also shows
whether the directory is empty. A page costs the same wherever it starts, and however large the bucket is.

A directory is a key if it is explicit and readable, or if the listing shows nothing inside it. An unreadable
entry is listed without the digests of its content. Anonymous clients see only readable entries.
"""

from collections import deque

from callfs import paths
from callfs.errors import FileNotFound, InvalidPath, NotADirectory, PermissionDenied
from callfs.fs.access import Waypoints, access_to, is_waypoint
from callfs.fs.buckets.pages import KeyPage, KeyRange, read_page, storable_start
from callfs.fs.context import FileContext
from callfs.fs.listing import list_page
from callfs.metadata.buckets.objects import without_digests
from callfs.metadata.buckets.times import arrival_of, with_arrival
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.sql.walk import pending_siblings
from callfs.metadata.system_attributes import IMPLICIT
from callfs.model import Inode, Level, Principal
from callfs.permissions import as_waypoint, is_in_scope, may_read_entry

_SMALL_READ = 15
"""The number of entries to read first if most of them may be skipped."""
_MAX_READ = 1100
_MAX_ARRIVALS = 4 * _MAX_READ


class KeyListings:
    """The listings of the current keys of buckets."""

    def __init__(self, context: FileContext) -> None:
        self._context = context

    async def page(self, principal: Principal, bucket_path: str, keys: KeyRange) -> KeyPage[Inode]:
        """Return one page of keys. Raises the errors of :meth:`cursor`."""
        cursor = await self.cursor(principal, bucket_path, keys)
        cursor.seek(keys.marker + "\0")
        return await read_page(cursor, keys)

    async def cursor(self, principal: Principal, bucket_path: str, keys: KeyRange) -> KeyCursor:
        """
        Return a cursor at the first key that has the prefix. The caller seeks to the marker.

        With the delimiter ``/``, the cursor returns each subdirectory instead of the keys inside it.

        :raises callfs.errors.PermissionDenied: the principal may not list the directory that the prefix names.
        """
        directory = await check_listable(self._context.metadata, principal, bucket_path, keys.prefix)
        return KeyCursor(self._context, principal, bucket_path, directory, keys)


async def check_listable(
    metadata: IMetadataStore, principal: Principal, bucket_path: str, prefix: str
) -> str | None:
    """
    Check that the principal may list a prefix. Return the deepest directory that it names, if that exists.

    :raises callfs.errors.PermissionDenied: the principal may not know whether it exists.
    """
    directory = f"{bucket_path}/{prefix}".rpartition("/")[0]
    path = directory if _is_canonical(directory) else bucket_path
    access = await access_to(metadata, principal, path)
    # A key's own path may be missing, so the key need not cover the deepest inode.
    is_readable = max(access.by_ownership, access.by_grants) >= Level.READ and is_in_scope(principal, path)
    if not is_readable and not (principal.user and await is_waypoint(metadata, principal, path)):
        if not principal.user:
            raise PermissionDenied("this request needs a signature")
        raise access.refusal(Level.READ, path, f"{principal.user} is not allowed to list {path}")
    last = access.whole_chain[-1]
    return directory if last.path == directory and last.is_directory else None


class KeyCursor:
    """
    A :class:`callfs.fs.buckets.pages.Cursor` over the keys and inodes below one directory.

    :param directory: the deepest directory that the prefix names, or ``None`` if it does not exist.
    """

    def __init__(
        self, context: FileContext, principal: Principal, bucket_path: str, directory: str | None, keys: KeyRange
    ) -> None:
        self._context = context
        self._principal = principal
        self._key_start = len(bucket_path) + 1
        self._bucket_path = bucket_path
        self._directory = directory
        self._prefix = keys.prefix
        self._is_shallow = keys.delimiter == "/"
        self._floor = keys.prefix  # no key before this one is returned
        self._walked: str | None = None  # the last path of the walk, relative to the bucket
        self._pending: list[tuple[str, Inode]] = []  # in descending order
        self._ready: deque[tuple[str, Inode]] = deque()
        self._arrivals: dict[str, int] = {}  # by directory, including the moves of its ancestors
        is_dense = keys.prefix[-1:] in ("", "/") and keys.delimiter in ("", "/")
        self._read_size = min(keys.limit + _SMALL_READ, _MAX_READ) if is_dense else _SMALL_READ

    def seek(self, key: str) -> None:
        """Skip the keys before ``key``."""
        self._floor = max(self._floor, key)

    async def next(self) -> tuple[str, Inode] | None:
        """Return the next key and its inode, or ``None`` at the end."""
        while True:
            while self._ready:
                key, inode = self._ready.popleft()
                if key < self._floor:
                    continue
                is_readable = may_read_entry(self._principal, inode)
                if is_readable or self._principal.user:
                    arrival = await self._arrival_in(paths.parent(inode.path))
                    return key, with_arrival(inode if is_readable else without_digests(inode), arrival)
            if self._directory is None or not self._floor.startswith(self._prefix):
                return None
            start = storable_start(self._floor)
            if self._walked is None or self._walked < start:
                await self._restart(self._directory, start)
            await self._read(self._directory)

    async def _restart(self, directory: str, start: str) -> None:
        """Continue the walk at a key, and look up the entries that it passes although their keys come later."""
        if self._walked is not None:
            self._read_size = _SMALL_READ
        self._walked, self._pending = start, []
        metadata, path = self._context.metadata, self._bucket_path
        *parents, name = start.split("/")
        for segment in (*parents, name):
            names = [*pending_siblings(segment[: paths.MAX_SEGMENT_BYTES + 1]), segment]
            inode = None
            for each in names if paths.is_within(path, directory) else names[-1:]:
                inode = await metadata.get(f"{path}/{each}") if each else None
                if inode and self._key_of(inode) >= start and (listed := await self._listed(inode, directory)):
                    (self._pending if inode.is_directory else self._ready).append((self._key_of(inode), listed))
            if inode is None or not inode.is_directory:
                break
            path = inode.path

    def _key_of(self, inode: Inode) -> str:
        return inode.path[self._key_start :] + ("/" if inode.is_directory else "")

    async def _listed(self, inode: Inode, directory: str) -> Inode | None:
        """Return an entry as a listing of the directory would show it, if at all."""
        metadata, is_top = self._context.metadata, inode.path == directory
        container = directory if is_top else paths.parent(inode.path)
        if (await access_to(metadata, self._principal, container)).level_at(container):
            return inode
        return (
            as_waypoint(inode) if is_top else await (await Waypoints.of(metadata, self._principal)).get(inode.path)
        )

    async def _read(self, directory: str) -> None:
        """Read the next entries of the walk."""
        after, depth = f"{self._bucket_path}/{self._walked}", 0 if self._is_shallow else None
        try:
            page = await list_page(self._context, self._principal, directory, True, depth, after, self._read_size)
        except FileNotFound, NotADirectory:  # removed since the listing began
            self._directory = None
            return
        self._read_size = min(4 * self._read_size, _MAX_READ)
        if len(self._arrivals) > _MAX_ARRIVALS:
            self._arrivals.clear()
        for inode in page.entries:
            self._walked = name = inode.path[self._key_start :]
            if self._pending:
                self._release(name)
            if name > self._prefix and not name.startswith(self._prefix):
                self._directory = None
                return
            if inode.is_directory:
                self._pending.append((name + "/", inode))
                await self._note_arrival(inode)
            else:
                self._ready.append((name, inode))
        if page.after is None:
            self._release(None)
            self._directory = None

    async def _arrival_in(self, directory: str) -> int:
        """Return when a directory got its path."""
        if directory not in self._arrivals:
            self._arrivals[directory] = arrival_of(await self._context.metadata.get_chain(directory))
        return self._arrivals[directory]

    async def _note_arrival(self, directory: Inode) -> None:
        """Remember when a listed directory got its path, so that its entries need no lookup."""
        if not self._is_shallow and may_read_entry(self._principal, directory):  # a waypoint has no attributes
            above = await self._arrival_in(paths.parent(directory.path))
            self._arrivals[directory.path] = max(above, arrival_of([directory]))

    def _release(self, name: str | None) -> None:
        """Settle the pending directories whose keys precede the next path of the walk, or all at its end."""
        while self._pending and (name is None or self._pending[-1][0] < name):
            key, inode = self._pending.pop()
            is_empty = name is None or not name.startswith(key)
            is_explicit = IMPLICIT not in (inode.headers or ()) and may_read_entry(self._principal, inode)
            if (is_empty or is_explicit) and key.startswith(self._prefix):
                self._ready.append((key, inode))


def _is_canonical(path: str) -> bool:
    try:
        return paths.canonical(path) == path
    except InvalidPath:
        return False
