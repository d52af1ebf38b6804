"""
Creates the directories for adopted files, so that each writer reaches their own.

An existing directory never changes. If it is private, as a share or a home is, it also decides who reaches the new
directories below it, and a later revocation there covers them. Elsewhere, they get the grants of
:mod:`callfs.offline.salvage.recovered_tree`.
"""

import secrets
from collections.abc import Callable
from contextlib import suppress
from itertools import count

from callfs import paths
from callfs.errors import BadRequest, FileAlreadyExists
from callfs.grants import NO_SETTINGS, USER, DirectoryAccess, settings_of
from callfs.ids import new_inode_ids
from callfs.metadata.commands import CreateDirectory
from callfs.metadata.decisions.namespace.grants import SetAccess
from callfs.metadata.interfaces import IMetadataStore
from callfs.model import DIRECTORY_MODE, ROOT_USER, Inode, Level, Principal
from callfs.offline.salvage.recovered_tree import RECOVERED
from callfs.sharing import OWNER_BITS, is_private


class AdoptedDirectories:
    """
    The directories of one adoption.

    :param say: called with a line for each new grant.
    """

    def __init__(self, store: IMetadataStore, now: int, say: Callable[[str], None]) -> None:
        self._store = store
        self._now = now
        self._say = say
        self._created: set[str] = set()
        self._private: dict[str, str] = {}

    async def add(self, path: str, recovered: Inode) -> None:
        """Create a directory of the recovered tree, unless its path is taken."""
        chain = await self._store.get_chain(path)
        if chain[-1].path == path or not chain[-1].is_directory:
            return
        if any(is_private(each.mode) and each.path not in self._created for each in chain[1:]):
            is_common = recovered.owner == ROOT_USER and not paths.is_within(recovered.path, RECOVERED)
            await self._create(path, recovered.owner, DIRECTORY_MODE if is_common else recovered.mode)
        else:
            await self._create(path, recovered.owner, recovered.mode)
            await self._share(path, settings_of(recovered))

    async def private(self, wanted: str) -> str:
        """Return a closed directory of root without grants. It gets a numbered name if the path is taken."""
        path, numbers = wanted, count(2)
        while wanted not in self._private:
            with suppress(FileAlreadyExists):
                await self._create(path, ROOT_USER, OWNER_BITS)
            found = await self._store.get(path)
            is_closed = found is not None and is_private(found.mode) and not settings_of(found).grants
            if found is not None and is_closed and found.is_directory and found.owner == ROOT_USER:
                self._private[wanted] = path
            path = f"{wanted}-{next(numbers)}"
        return self._private[wanted]

    async def prepare_for(self, path: str, writer: str) -> None:
        """Create the ancestors of a file in a :meth:`private` directory, and let its writer read it there."""
        for directory in sorted(paths.ancestors(path)):
            await self._create(directory, ROOT_USER, OWNER_BITS)
        found = await self._store.get(paths.parent(path))
        if found is not None and writer != ROOT_USER and USER + writer not in settings_of(found).grants:
            # With too many writers for a grant each, the file is still adopted, for administrators to hand out.
            with suppress(BadRequest):
                await self._share(found.path, DirectoryAccess({USER + writer: Level.READ}))

    async def _create(self, path: str, owner: str, mode: int) -> None:
        if await self._store.get(path) is None:
            own, *parents = new_inode_ids(self._now, secrets.token_bytes, paths.depth(path) + 1)
            principal = Principal(owner, is_admin=True)
            await self._store.apply(
                CreateDirectory(
                    at=self._now, principal=principal, path=path, inode_id=own, parent_ids=tuple(parents), mode=mode
                )
            )
            self._created.add(path)

    async def _share(self, path: str, access: DirectoryAccess) -> None:
        if access == NO_SETTINGS:
            return
        await self._store.apply(
            SetAccess(
                at=self._now,
                principal=Principal(ROOT_USER, is_admin=True),
                path=path,
                grants=access.grants,
                others_may_create=access.others_may_create,
            )
        )
        for subject, level in access.grants.items():
            self._say(f"granted: {path} ({subject} {level.label})")
