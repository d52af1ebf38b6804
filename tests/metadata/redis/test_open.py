"""Opening a Redis store."""

from twisted.logger import capturedLogs
from twisted.trial.unittest import TestCase

from callfs.errors import MetadataUnavailable
from callfs.metadata.interfaces import WrongStore
from callfs.metadata.redis.server_settings import LOST_DATA_ADVICE
from tests.contract.metadata_base import failure
from tests.metadata.redis.binding import OwnServerBinding
from tests.support.commands import Commands
from tests.support.ports import free_port


class OpenTests(OwnServerBinding, TestCase):
    """Servers of every kind."""

    async def test_a_store_is_found_again(self) -> None:
        """The identity stays, and a store with anything in it isn't empty."""
        self.started()
        first = await self.opened("test:")
        assert first.was_empty
        await first.apply(Commands().create("/f"))
        second = await self.opened("test:")
        assert second.store_id == first.store_id
        assert not second.was_empty

    async def test_stores_share_a_server(self) -> None:
        """Prefixes and databases keep stores apart, and no key is outside its prefix and hash tag."""
        server = self.started()
        stores = [await self.opened("a:"), await self.opened("b:"), await self.opened("a:", db=3)]
        for number, store in enumerate(stores):
            await store.apply(Commands().create(f"/{number}"))
        assert len({store.store_id for store in stores}) == 3
        assert await stores[0].get("/2") is None
        assert all(key.startswith(("a:{fs}:", "b:{fs}:")) for key in server.all_keys())

    async def test_a_password(self) -> None:
        """The right one opens; a wrong one or none is refused at once, and shown nowhere."""
        self.started(requirepass="open-sesame")
        await self.opened("test:", password="open-sesame")
        with capturedLogs() as logged:
            for password in ("wrong-secret", None):
                assert "redis_password" in await self.refused(password=password)
        assert "wrong-secret" not in repr(logged)

    async def test_a_password_that_the_server_does_not_want(self) -> None:
        """Is refused with what to check."""
        self.started()
        assert "redis_password" in await self.refused(password="needless-secret")

    async def test_a_database_that_is_not_there(self) -> None:
        """Its number is too high."""
        self.started()
        assert "redis_db" in await self.refused(db=99)

    async def test_no_server(self) -> None:
        """Unavailable, and it may be tried again."""
        self.started()
        store = self.redis_store("test:", address=f"127.0.0.1:{free_port()}", op_timeout_seconds=0.3)
        await failure(store.open(), MetadataUnavailable)
        await failure(store.get("/"), MetadataUnavailable)
        await failure(store.apply(Commands().create("/f")), MetadataUnavailable)

    async def test_no_server_in_the_log(self) -> None:
        """The log says once which server it is that no connection can be made to."""
        self.started()
        address = f"127.0.0.1:{free_port()}"
        store = self.redis_store("test:", address=address, op_timeout_seconds=2.0)
        with capturedLogs() as logged:
            await failure(store.open(), MetadataUnavailable)
        (event,) = [event for event in logged if event.get("event") == "redis_unavailable"]
        assert event["sentence"] == f"cannot connect to the Redis server at {address}; retrying"

    async def test_opened_at_the_second_attempt(self) -> None:
        """A store whose server wasn't there can be opened once it is."""
        server = self.started()
        server.kill()
        store = self.redis_store("test:", op_timeout_seconds=0.3)
        await failure(store.open(), MetadataUnavailable)
        server.start()
        await store.open()
        self.addCleanup(store.close)
        assert await store.get("/") is not None

    async def test_a_store_that_lost_its_identity_alone(self) -> None:
        """Isn't taken for one that has none."""
        server = self.started()
        await self.opened("test:")
        server.command("HDEL", "test:{fs}:store", "metadata_id")
        assert "damaged" in await self.refused()

    async def test_a_newer_store(self) -> None:
        """Is left alone."""
        server = self.started()
        await self.opened("test:")
        server.command("HSET", "test:{fs}:store", "format", "10")
        assert "format 9, written by a newer CallFS" in await self.refused()

    async def test_a_store_without_its_identity(self) -> None:
        """Isn't made anew over what is there."""
        server = self.started()
        await self.opened("test:")
        server.command("DEL", "test:{fs}:store")
        assert "damaged" in await self.refused()

    async def test_no_store_where_one_is_expected(self) -> None:
        """A node that has files, and a tool that only looks, leave an empty server empty."""
        server = self.started()
        await failure(self.redis_store("test:").open(expected_id="5" * 32), WrongStore)
        assert "there is no metadata store" in await self.refused(read_only=True)
        assert server.all_keys() == set()

    async def test_data_lost_by_a_restart(self) -> None:
        """With 'appendonly yes' new in its file Redis starts empty; the message's steps bring everything back."""
        server = self.started(save="3600 1")
        store = await self.opened("test:")
        await store.apply(Commands().create("/f"))
        server.shut_down()
        written = server.configuration.read_text()
        server.configuration.write_text(written.replace("appendonly no", "appendonly yes"))
        server.start()
        with capturedLogs() as logged:
            await failure(store.get("/f"), MetadataUnavailable)
        assert [event["advice"] for event in logged if "advice" in event] == [LOST_DATA_ADVICE]
        refusal = str(await failure(self.redis_store("test:").open(expected_id=store.store_id), WrongStore))
        assert server.all_keys() == set()
        assert "copy dump.rdb, set 'appendonly no' in redis.conf again, run redis-cli SHUTDOWN NOSAVE" in refusal
        server.configuration.write_text(written)
        server.shut_down("NOSAVE")
        server.start()
        assert await store.get("/f") is not None

    async def test_a_name_and_a_socket(self) -> None:
        """All forms of addresses lead to the server."""
        socket = f"/tmp/callfs-{free_port()}.sock"
        server = self.started(unixsocket=socket)
        by_name = await self.opened("test:", address=f"localhost:{server.port}")
        by_socket = await self.opened("test:", address=f"unix:{socket}")
        assert by_name.store_id == by_socket.store_id
