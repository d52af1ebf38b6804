"""More seeds of the permission model, on SQLite. The store contract runs one seed on every store."""

from tests.contract.permission_model import Run
from tests.support.engine import EngineCase
from tests.tiers import sized


class TestPermissionModel(EngineCase):
    async def test_seeds(self):
        for seed in range(1, 1 + sized(5, 40)):
            store = await self.open_store(f"{seed}.sqlite3")
            try:
                await Run(self.make_filesystem(metadata=store), store, seed).run(250)
            finally:
                await store.close()
