"""The contract of metadata stores: ``mode`` takes rights away."""

from callfs.errors import FileNotFound, PermissionDenied
from callfs.metadata.commands import AttributeChanges
from callfs.metadata.sqlite.queries import MAX_JOINED_SEGMENTS
from callfs.model import Principal
from tests.contract.metadata_base import StoreTests
from tests.support.commands import ADMIN

BOB = Principal("bob")


class ModeContract(StoreTests):
    """``mode`` 0700 closes a directory."""

    async def close_a_directory(self) -> None:
        """``/d`` is alice's and closed, and a file of bob's is in it."""
        await self.apply(self.make.create("/d/sub/f"))
        await self.apply(self.make.create("/d/bobs", "bob"))
        await self.apply(self.make.move("/d", "/d", attributes=AttributeChanges(mode=0o700)))

    async def test_what_is_inside_is_not_there(self) -> None:
        """Others find nothing below a closed directory; its owner and administrators do."""
        await self.close_a_directory()
        assert await self.store.get("/d/sub/f", BOB) is None
        for who in (None, Principal("alice"), ADMIN):
            assert await self.store.get("/d/sub/f", who) == await self.existing("/d/sub/f")
        assert await self.store.get("/d", BOB) == await self.existing("/d")

    async def test_nothing_is_changed_inside(self) -> None:
        """Others neither create, replace, move nor remove there, and learn nothing of what there is."""
        await self.close_a_directory()
        for path in ("/d/new", "/d/sub/new", "/d/sub/f"):
            await self.refused(self.make.create(path, "bob"), PermissionDenied)
            await self.refused(self.make.put(path, "bob"), PermissionDenied)
            await self.refused(self.make.make_directory(path, "bob"), PermissionDenied)
        await self.refused(self.make.remove("/d/bobs", "bob"), FileNotFound)
        await self.refused(self.make.move("/d/bobs", "/mine", "bob"), FileNotFound)
        await self.apply(self.make.create("/mine", "bob"))
        await self.refused(self.make.move("/mine", "/d/mine", "bob"), PermissionDenied)
        await self.apply(self.make.create("/d/sub/new"))
        await self.apply(self.make.create("/d/sub/admins", principal=ADMIN))

    async def test_content_inside_is_hidden(self):
        await self.close_a_directory()
        assert await self.store.get_with_content("/d/sub/f", BOB) is None

    async def test_private_directory_hides_its_entries_at_any_depth(self):
        """SQLite resolves a long path in several queries."""
        await self.apply(self.make.create("/d" * 40 + "/f"))
        for depth in (MAX_JOINED_SEGMENTS, MAX_JOINED_SEGMENTS + 1):
            directory = "/d" * depth
            await self.apply(self.make.move(directory, directory, attributes=AttributeChanges(mode=0o700)))
            assert await self.store.get("/d" * 40 + "/f", BOB) is None
            await self.apply(self.make.move(directory, directory, attributes=AttributeChanges(mode=0o755)))

    async def test_no_link_to_a_private_file(self):
        await self.apply(self.make.create("/f"))
        await self.apply(self.make.move("/f", "/f", attributes=AttributeChanges(mode=0o600)))
        await self.refused(self.make.issue_link(await self.existing("/f"), "bob"), PermissionDenied)
