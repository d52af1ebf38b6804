"""The quota properties of directories (RFC 4331)."""

from collections.abc import Iterable

from callfs.fs.filesystem import Filesystem
from callfs.metadata.quotas import child_quota, own_quota
from callfs.model import Inode, Principal
from callfs.web.webdav.properties import QUOTA_AVAILABLE, QUOTA_USED, PropertyGetter, PropertySelection


class DirectorySpace:
    """
    The available and used bytes of the directories in one response.

    :param disk_space: the free and used bytes on this node's disk, if known. They apply where no quota does.
    """

    def __init__(self, filesystem: Filesystem, principal: Principal, disk_space: tuple[int, int] | None) -> None:
        self._reports = filesystem.usage
        self._principal = principal
        self._disk_space = disk_space
        self._under_quota: dict[str, tuple[int, int] | None] = {}
        """The figures of each directory that has been loaded, by ID, or ``None`` if it has no quota."""
        self._limit_children: set[str] = set()
        """The IDs of those directories whose child quota limits the bytes."""

    def getters(self) -> dict[str, PropertyGetter]:
        """Return the getters of the properties, for the directories that have been loaded."""
        return {
            QUOTA_AVAILABLE: lambda inode: self._figure(inode, 0),
            QUOTA_USED: lambda inode: self._figure(inode, 1),
        }

    async def load(self, selection: PropertySelection, inodes: Iterable[Inode]) -> None:
        """Look up the figures of the directories among ``inodes``, if they are requested."""
        if not selection.includes_quota:
            return
        for inode in inodes:
            if not inode.is_directory:
                continue
            if child_quota(inode).bytes is not None:
                self._limit_children.add(inode.id)
            has_limit = own_quota(inode).bytes is not None or inode.parent_id in self._limit_children
            if inode.parent_id in self._under_quota and not has_limit:
                self._under_quota[inode.id] = self._under_quota[inode.parent_id]
            else:
                self._under_quota[inode.id] = await self._reports.space(self._principal, inode.path)

    def _figure(self, inode: Inode, index: int) -> str | None:
        figures = (self._under_quota.get(inode.id) or self._disk_space) if inode.is_directory else None
        return None if figures is None else str(figures[index])
