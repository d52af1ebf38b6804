"""What all parts of the contract suite for metadata stores stand on."""

from typing import Any

from twisted.internet.defer import Deferred, gatherResults

from callfs.errors import CallFSError
from callfs.metadata.commands import Command, TakeApart
from callfs.metadata.interfaces import IMetadataStore
from callfs.model import Inode
from tests.support.commands import HOUR, Commands


class StoreTests:
    """
    The frame of a suite; mixed with trial's ``TestCase`` and a binding that has the two methods below.

    :ivar store: a store of this test's own, empty at its start.
    :ivar make: makes commands.
    """

    store: IMetadataStore
    make: Commands

    async def open_store(self) -> IMetadataStore:
        """Open an empty store that ends with the test."""
        raise NotImplementedError

    async def open_other(self) -> IMetadataStore:
        """Open a second client, at least a reading one, of the state behind :attr:`store`."""
        raise NotImplementedError

    async def setUp(self) -> None:
        """An empty store."""
        self.make = Commands()
        self.store = await self.open_store()

    async def apply[R](self, command: Command[R]) -> R:
        """The result of a command."""
        return await self.store.apply(command)

    async def apply_all(self, *commands: Command[Any]) -> list[Any]:
        """The results of commands given to the store in this order, without waiting in between."""
        return await gatherResults([self.store.apply(command) for command in commands], consumeErrors=True)

    async def refused(self, command: Command[Any], error: type[CallFSError]) -> CallFSError:
        """The refusal of a command, which is exactly of this class and changes nothing."""
        before = await self.everything()
        refusal = await failure(self.store.apply(command), error)
        assert await self.everything() == before
        return refusal

    async def use_link(self, token_hash: bytes, **fields: Any) -> Any:
        """A link after one whole transfer."""
        await self.apply(claim := self.make.claim_link(token_hash, **fields))
        return await self.apply(self.make.settle(claim))

    async def remove_tree(self, path: str, **fields: Any) -> int:
        """How many inodes went with a directory, when all of it is gone."""
        await self.apply(self.make.remove(path, recursive=True, **fields))
        return await self.taken_apart()

    async def taken_apart(self) -> int:
        """How many inodes of removed trees were left, in steps, until none is."""
        total = 0
        while True:
            command = TakeApart(at=self.make.tick(), garbage_not_before_at=self.make.now + HOUR, limit=7)
            total += (count := (await self.apply(command)).count)
            if count < command.limit:
                break
        return total

    async def existing(self, path: str) -> Inode:
        """What is at ``path``."""
        inode = await self.store.get(path)
        assert inode is not None, path
        return inode

    async def everything(self) -> list[Inode]:
        """All inodes, the root first."""
        return [await self.existing("/"), *await self.store.walk("/", limit=100_000)]

    async def listed_paths(self, directory: str = "/") -> list[str]:
        """The paths of all that is below a directory."""
        return [inode.path for inode in await self.store.walk(directory, limit=100_000)]

    def replaced_due_at(self, command: Any) -> int:
        """Return the time from which a local copy that the command has replaced may be deleted."""
        return command.garbage_not_before_at if self.store.may_rewind else command.at

    async def garbage_ids(self, kind: str = "localfs", instance_id: str | None = "node-1") -> set[str]:
        """The blobs in the garbage queue, whenever they are due."""
        entries = await self.store.garbage(2**62, kind, instance_id, 100_000)
        return {entry.blob.id for entry in entries}


async def failure[E: Exception](deferred: Deferred[Any], error: type[E]) -> E:
    """What a Deferred fails with, which is of exactly this class."""
    try:
        result = await deferred
    except error as caught:
        if type(caught) is error:
            return caught
        raise
    raise AssertionError(f"{error.__name__} was expected, the result was {result!r}")
