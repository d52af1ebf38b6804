"""The contract of metadata stores: copies of content, and where they are."""

from typing import Any

import msgspec

from callfs.errors import Conflict, ContentMoved, FileNotFound, PermissionDenied
from callfs.metadata.commands import Command, Condemn
from callfs.model import (
    BlobRef,
    Inode,
    LocalPlacement,
    Placement,
    Principal,
    S3Placement,
)
from tests.contract.metadata_base import StoreTests
from tests.support.commands import NODE

OTHER = LocalPlacement("node-2")
S3 = S3Placement()
EVER = 2**62


class CopiesTests(StoreTests):
    """What the suites below share."""

    async def file(self, path: str = "/f", *places: Placement, **fields: Any) -> tuple[Inode, BlobRef]:
        """A new file with copies at these places, on node-1 where none is named."""
        blob = self.make.replicated_blob(*(places or (NODE,)))
        inode = (await self.apply(self.make.create(path, blob=blob, **fields))).inode
        return inode, blob

    async def due(self) -> dict[str, int]:
        """The whole garbage queue: blob to instant."""
        found = {}
        for kind, instance_id in (("localfs", "node-1"), ("localfs", "node-2"), ("s3", None)):
            for entry in await self.store.garbage(EVER, kind, instance_id):
                assert entry.blob.replicas == ()
                found[entry.blob.id] = entry.not_before_at
        return found

    async def rejected(self, command: Command[Any], error: type[Any]) -> None:
        """A refusal that changes neither inodes nor queues."""
        before = await self.due(), await self.store.statistics()
        await self.refused(command, error)
        assert (await self.due(), await self.store.statistics()) == before
        assert await self.store.verify() == []


class RelocationContract(CopiesTests):
    """``Relocate``."""

    async def test_a_file_is_elsewhere_afterwards(self) -> None:
        """It has the new copy under the same path, id, tag and times, one generation later; the old is garbage."""
        inode, old = await self.file("/a/f", content_type="text/html")
        new = self.make.copy_of(old, S3)
        command = self.make.relocate(inode, new)
        relocated = (await self.apply(command)).inode
        assert relocated == msgspec.structs.replace(inode, generation=inode.generation + 1, blob=new)
        assert await self.existing("/a/f") == relocated == await self.store.get_by_id(inode.id)
        assert await self.due() == {old.id: self.replaced_due_at(command)}
        assert await self.store.list_blobs() == [(new, "/a/f")]
        assert (await self.store.statistics()).bytes == new.size
        assert await self.store.verify() == []

    async def test_the_directory_is_not_touched(self) -> None:
        """Where bytes are is no matter of the directory that holds the name."""
        inode, old = await self.file("/a/f")
        before = await self.existing("/a")
        await self.apply(self.make.relocate(inode, self.make.copy_of(old, S3)))
        assert await self.existing("/a") == before

    async def test_dropped_copies_go_in_their_time(self) -> None:
        """A copy on a local disk may go at once, others only after the delay; a kept one stays."""
        inode, old = await self.file("/f", S3, NODE, OTHER)
        on_node, on_other = old.replicas
        new = self.make.copy_of(old, OTHER, (on_node,))
        command = self.make.relocate(inode, new)
        assert (await self.apply(command)).inode.blob == new
        assert (await self.existing("/f")).blob == new
        assert await self.due() == {
            old.id: command.garbage_not_before_at,
            on_other.id: self.replaced_due_at(command),
        }
        assert await self.store.named_blobs([new.id, on_node.id]) == {new.id, on_node.id}
        assert await self.store.verify() == []

    async def test_a_copy_is_added(self) -> None:
        """The second copy comes beside the first; nothing becomes garbage, the bytes count once."""
        inode, old = await self.file()
        both = msgspec.structs.replace(old, replicas=(self.make.copy_of(old, S3),))
        assert (await self.apply(self.make.relocate(inode, both))).inode.blob == both
        assert await self.due() == {}
        assert (await self.store.statistics()).bytes == old.size

    async def test_copies_change_their_roles(self) -> None:
        """A replica becomes the first copy, and what was the first is kept as its replica, or dropped."""
        inode, old = await self.file("/f", NODE, S3)
        (replica,) = old.replicas
        bare = msgspec.structs.replace(old, replicas=())
        swapped = msgspec.structs.replace(replica, replicas=(bare,))
        inode = (await self.apply(self.make.relocate(inode, swapped))).inode
        assert inode.blob == swapped == (await self.existing("/f")).blob
        assert await self.due() == {}
        command = self.make.relocate(inode, replica)
        inode = (await self.apply(command)).inode
        assert (await self.existing("/f")).blob == replica
        assert await self.due() == {old.id: self.replaced_due_at(command)}
        assert await self.store.verify() == []

    async def test_only_what_is_as_expected_is_relocated(self) -> None:
        """Other content, another copy more, or less, or another order: a conflict."""
        inode, old = await self.file("/f", NODE, S3)
        new = self.make.copy_of(old, OTHER)
        (replica,) = old.replicas
        for expected in ((), (old.id,), (replica.id, old.id), (old.id, replica.id, new.id), (new.id,)):
            await self.rejected(self.make.relocate(inode, new, expected_blob_ids=expected), Conflict)
        await self.apply(self.make.put("/f"))
        await self.rejected(self.make.relocate(inode, new), Conflict)

    async def test_a_repeated_relocation(self) -> None:
        """What has happened is a conflict the second time."""
        inode, old = await self.file()
        new = self.make.copy_of(old, S3)
        await self.apply(self.make.relocate(inode, new))
        await self.rejected(self.make.relocate(inode, new), Conflict)

    async def test_what_is_gone(self) -> None:
        """A removed file, also where another took its path, an unknown id, and a directory aren't found."""
        inode, old = await self.file()
        directory = (await self.apply(self.make.make_directory("/d"))).inode
        new = self.make.copy_of(old, S3)
        await self.rejected(self.make.relocate(inode, new, inode_id=directory.id), FileNotFound)
        await self.rejected(self.make.relocate(inode, new, inode_id="1" * 32), FileNotFound)
        await self.apply(self.make.remove("/f"))
        await self.apply(self.make.create("/f"))
        await self.rejected(self.make.relocate(inode, new), FileNotFound)

    async def test_whose_it_is(self) -> None:
        """The owner and administrators may, others not; what they expect isn't looked at."""
        inode, old = await self.file()
        new = self.make.copy_of(old, S3)
        bob = Principal("bob")
        await self.rejected(self.make.relocate(inode, new, bob), PermissionDenied)
        await self.rejected(self.make.relocate(inode, new, bob, expected_blob_ids=()), PermissionDenied)
        assert (await self.apply(self.make.relocate(inode, new, Principal("alice")))).inode.blob == new

    async def test_a_condemned_copy(self) -> None:
        """A copy that the sweep has given up can't be named, as first copy or as replica."""
        inode, old = await self.file()
        new = self.make.copy_of(old, S3)
        await self.apply(Condemn(at=self.make.tick(), blob_ids=(new.id,)))
        await self.rejected(self.make.relocate(inode, new), Conflict)
        both = msgspec.structs.replace(old, replicas=(new,))
        await self.rejected(self.make.relocate(inode, both), Conflict)

    async def test_what_is_no_copy(self) -> None:
        """Another size or digest, a kept copy said to be elsewhere, and a copy named twice are refused."""
        inode, old = await self.file()
        good = self.make.copy_of(old, S3)
        for wrong in (
            msgspec.structs.replace(good, size=old.size + 1),
            msgspec.structs.replace(good, sha256=b"x" * 32),
            msgspec.structs.replace(old, replicas=(msgspec.structs.replace(good, sha256=b"x" * 32),)),
            msgspec.structs.replace(old, placement=S3),
            msgspec.structs.replace(old, replicas=(old,)),
            msgspec.structs.replace(good, replicas=(good,)),
            msgspec.structs.replace(old, replicas=(msgspec.structs.replace(good, replicas=(old,)),)),
        ):
            await self.rejected(self.make.relocate(inode, wrong), Conflict)

    async def test_wherever_the_file_is_by_now(self) -> None:
        """A file that was moved, itself or with the tree around it, is relocated by its id."""
        inode, old = await self.file("/a/b/f")
        await self.apply(self.make.move("/a", "/x"))
        moved = (await self.apply(self.make.move("/x/b/f", "/x/g"))).inode
        await self.apply(self.make.move("/x", "/y"))
        new = self.make.copy_of(old, S3)
        relocated = (await self.apply(self.make.relocate(inode, new))).inode
        assert (relocated.path, relocated.generation) == ("/y/g", moved.generation + 1)
        assert await self.existing("/y/g") == relocated
        assert await self.listed_paths() == ["/y", "/y/b", "/y/g"]
        assert await self.store.verify() == []

    async def test_links_and_new_content_go_on(self) -> None:
        """A link still leads to the file, and its next content has to be where it is now."""
        inode, old = await self.file()
        link = await self.apply(self.make.issue_link(inode))
        await self.apply(self.make.relocate(inode, self.make.copy_of(old, S3)))
        assert (await self.use_link(link.token_hash)).inode_id == inode.id
        await self.rejected(self.make.put("/f"), ContentMoved)
        await self.apply(self.make.put("/f", blob=self.make.blob(4, S3)))
