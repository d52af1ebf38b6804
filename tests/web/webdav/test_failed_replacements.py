"""Only rclone's own cleanup after a failed upload is refused."""

from callfs.fs.failed_replacements import GUARD_SECONDS
from tests.support.engine import ADMIN, ALICE
from tests.web.webdav.case import WebdavCase

RCLONE = {"user_agent": "rclone/v1.60.1"}


class TestFailedReplacements(WebdavCase):
    async def fail_to_replace(self):
        await self.put("/f", b"intact")
        assert await self.status("PUT", "/f", b"cut", x_expected_entity_length="9", **RCLONE) == 400
        assert await self.status("DELETE", "/f", **RCLONE) == 409

    async def test_other_programs_keys_and_users_can_delete(self):
        for by, headers in ((ALICE, {}), (ALICE.with_key("other"), RCLONE), (ADMIN, RCLONE)):
            await self.fail_to_replace()
            assert await self.status("DELETE", "/f", by=by, **headers) == 204

    async def test_the_guard_ends_with_time_or_with_the_content(self):
        for end in (lambda: self.advance(GUARD_SECONDS), lambda: self.dav("PUT", "/f", b"new", **RCLONE)):
            await self.fail_to_replace()
            await end()
            assert await self.status("DELETE", "/f", **RCLONE) == 204

    async def test_a_directory_at_the_name_is_kept_too(self):
        await self.put("/d/f")
        assert [await self.status(method, "/d", **RCLONE) for method in ("PUT", "DELETE")] == [405, 409]
