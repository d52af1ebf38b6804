"""The time limits and the locks of an upload with ``append`` over WebDAV."""

from callfs.errors import PermissionDenied
from callfs.fs.deliveries import FILE_SECONDS
from callfs.fs.write.spec import Source, WriteSpec
from callfs.fs.write_locks import lock_path
from callfs.metadata.decisions.namespace.grants import SetAccess
from callfs.model import Level, Preconditions
from tests.support.engine import ADMIN, ALICE, EngineCase

KEY = ALICE.with_key(None, Level.APPEND)


class TestDriveSession(EngineCase):
    async def setUp(self):
        await super().setUp()
        self.drive = self.filesystem.drive_session(KEY)
        self.placeholder = await self.drive.create_placeholder("/f", WriteSpec())

    def fill(self, *tokens):
        return self.drive.save("/f", WriteSpec(preconditions=Preconditions(lock_tokens=tokens)), Source(b"new", 3))

    async def test_an_unlocked_file_becomes_final(self):
        self.clock.advance(FILE_SECONDS + 1)
        await self.refused(PermissionDenied, self.fill())
        await self.refused(PermissionDenied, self.drive.lock("/f", 60))

    async def test_a_lock_gives_time_for_the_content(self):
        token = (await self.drive.lock("/f", 1800)).lock.token
        self.clock.advance(1700)
        await self.drive.refresh_lock("/f", (token,), 1800)
        self.clock.advance(1700)
        assert (await self.fill(token)).inode.size == 3

    async def test_a_lock_on_a_complete_file_gives_no_time(self):
        await self.fill()
        token = (await self.drive.lock("/f", 1800)).lock.token
        self.clock.advance(FILE_SECONDS + 1)
        await self.drive.unlock("/f", token)
        await self.refused(PermissionDenied, self.drive.lock("/f", 60))

    async def test_only_its_own_key_releases_a_lock(self):
        token = (await self.drive.lock("/f", 60)).lock.token
        other = self.filesystem.drive_session(ALICE.with_key("other", Level.APPEND))
        await self.refused(PermissionDenied, other.unlock("/f", token))

    async def test_a_key_releases_only_its_own_lock(self):
        await self.drive.lock("/f", 60, exclusive=False)
        other = await self.filesystem.session(ALICE).lock("/f", 60, exclusive=False)
        await self.refused(PermissionDenied, self.drive.unlock("/f", other.lock.token))

    async def test_a_lock_needs_the_current_stamp(self):
        await self.refused(
            PermissionDenied, lock_path(self.filesystem.context, KEY, "/f", 60, True, False, "", "old")
        )

    async def test_only_an_empty_placeholder_can_be_removed(self):
        await self.drive.remove_placeholder(self.placeholder, ())
        written = await self.fill()
        assert written.created
        await self.refused(PermissionDenied, self.drive.remove_placeholder(written.inode, ()))

    async def test_a_refresh_needs_the_permission_to_create(self):
        token = (await self.drive.lock("/f", 60)).lock.token
        await self.store.apply(
            SetAccess(at=self.now(), principal=ADMIN, path="/", grants={}, others_may_create=False)
        )
        await self.refused(PermissionDenied, self.drive.refresh_lock("/f", (token,), 60))
