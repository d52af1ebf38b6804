"""A write never recreates a private directory that was moved or removed while its body arrived."""

from callfs.errors import Conflict
from callfs.fs.types import MoveRequest, Replacement
from callfs.metadata.commands import AttributeChanges
from callfs.model import NO_PRECONDITIONS
from tests.support.engine import ALICE, EngineCase, as_write, outcome, started


class TestConfinedWrites(EngineCase):
    async def directory(self, path, mode):
        await self.filesystem.session(ALICE).create_directory(path)
        await self.filesystem.session(ALICE).set_attributes(path, AttributeChanges(mode=mode))

    def move(self, source, destination):
        return self.filesystem.session(ALICE).move(MoveRequest(source=source, destination=destination))

    def upload(self, interfere, **options):
        async def body():
            yield b"secret"
            await interfere()

        return as_write(body(), max_size=6, **options)

    async def test_moved_or_removed(self):
        for create_only, interfere in (
            (False, lambda: self.move("/d", "/e")),
            (True, lambda: self.filesystem.session(ALICE).remove("/d")),
        ):
            await self.directory("/d", 0o700)
            write = self.upload(interfere, create_only=create_only)
            await self.refused(Conflict, self.filesystem.session(ALICE).write("/d/new/f", *write))
            assert await self.store.get("/d") is None

    async def test_replaced_by_a_public_directory(self):
        async def swap():
            await self.move("/d", "/e")
            await self.directory("/d", 0o755)

        await self.directory("/d", 0o700)
        await self.refused(Conflict, self.filesystem.session(ALICE).write("/d/f", *self.upload(swap)))

    async def test_public_directory_is_recreated(self):
        await self.directory("/d", 0o700)
        await self.directory("/d/public", 0o755)
        upload = self.upload(lambda: self.move("/d/public", "/e"))
        assert (await self.filesystem.session(ALICE).write("/d/public/f", *upload)).created

    async def test_copy(self):
        source = (await self.put("/f", b"x" * 100_000)).inode
        await self.directory("/d", 0o700)
        self.backend.steps.hold("commit")
        storing = self.backend.steps.arrival("commit")
        copying = started(outcome(self.filesystem.session(ALICE).copy(Replacement(source, "/d/f"))))
        await storing
        await self.move("/d", "/e")
        self.backend.steps.release("commit")
        assert type(await copying) is Conflict
        assert await self.store.get("/d") is None

    async def test_moved_after_the_condition_was_checked(self):
        await self.directory("/d", 0o700)
        conditions = await self.filesystem.session(ALICE).confine("/d/new", "/d", NO_PRECONDITIONS)
        await self.move("/d", "/e")
        await self.refused(Conflict, self.filesystem.session(ALICE).create_directory("/d/new", conditions))
