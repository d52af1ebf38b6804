"""The routes of the history. The acceptance tests cover their results."""

from tests.support.routes import RouteCase


class TestHistory(RouteCase):
    async def test_unavailable_during_a_rolling_upgrade(self):
        await self.upload("/f")
        self.store.inner.version = 5
        for method, target in (
            ("GET", "/v1/history/f"),
            ("POST", "/v1/history/f"),
            ("POST", "/v1/rollback/f?to=2001-01-01"),
            ("DELETE", "/v1/history/f"),
        ):
            assert (await self.send(method, target)).status == 503, target
        assert (await self.send("DELETE", "/v1/files/f")).status == 204
