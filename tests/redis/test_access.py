"""The ways to a Redis server: users with a name, TLS, and what is said of an outage."""

import secrets
import tempfile
from pathlib import Path
from typing import Any

import pytest
from twisted.internet import reactor
from twisted.internet.task import deferLater
from twisted.logger import capturedLogs
from twisted.trial.unittest import TestCase

from callfs.errors import MetadataUnavailable
from callfs.locks.redis.service import RedisLocks
from callfs.metadata.interfaces import StoreUnusable
from callfs.redis.access import RedisAccess, UnusableCAFile
from tests.cluster.transport.certificates import Authority
from tests.contract.metadata_base import failure
from tests.metadata.redis.binding import OwnServerBinding
from tests.support.commands import Commands
from tests.support.ports import free_port

PASSWORD = "correct-horse"


class AccessTests(OwnServerBinding, TestCase):
    """The metadata store and the locks on the same ways."""

    def locks(self, access: RedisAccess) -> RedisLocks:
        """Locks that end with the test."""
        locks = RedisLocks(access, reactor=reactor, token_bytes=secrets.token_bytes, key_prefix="test:")
        self.addCleanup(locks.close)
        return locks

    async def assert_works(self, address: str, **way: Any) -> None:
        """Both do their work, and hear of free locks."""
        store = await self.opened("test:", address=address, **way)
        await store.apply(Commands().create("/f"))
        access = RedisAccess(address, **way)
        (lease,) = await self.locks(access).acquire(("/f",), 5)
        waiting = self.locks(access).acquire(("/f",), 5)
        await lease.release()
        (lease,) = await waiting
        await lease.release()

    async def test_a_user_with_a_name(self) -> None:
        """A user of the access control list with no more rights than the guide names; a wrong name is refused."""
        server = self.started()
        rights = "~test:* &test:* +@read +@write +@scripting +@connection +@pubsub +info +time"
        server.command("ACL", "SETUSER", "files", "on", f">{PASSWORD}", *rights.split())
        await self.assert_works(server.address, username="files", password=PASSWORD)
        assert "redis_username" in await self.refused(username="others", password=PASSWORD)

    async def test_a_user_without_a_password(self) -> None:
        """The name counts also where the user needs no password, and isn't left out."""
        server = self.started()
        server.command("ACL", "SETUSER", "open", "on", "nopass", "~test:*", "&test:*", "+@all")
        server.command("ACL", "SETUSER", "default", "off")
        await self.assert_works(server.address, username="open")

    async def test_tls(self) -> None:
        """A server that only speaks TLS, with a certificate for its address by the authority in the file."""
        folder = Path(tempfile.mkdtemp(prefix="callfs-redis-tls-"))
        authority, other = Authority(folder, "right"), Authority(folder, "wrong")
        cert_file, key_file = authority.certificate("redis", "IP:127.0.0.1")
        port = free_port()
        files = {"tls_cert_file": cert_file, "tls_key_file": key_file, "tls_ca_cert_file": authority.ca_file}
        options = {name: str(path) for name, path in files.items()}
        self.started(tls_port=str(port), tls_auth_clients="no", **options)
        address = f"127.0.0.1:{port}"
        await self.assert_works(address, tls=True, ca_file=authority.ca_file)
        with capturedLogs() as logged:
            store = self.redis_store(
                "test:", address=address, tls=True, ca_file=other.ca_file, op_timeout_seconds=0.5
            )
            await failure(store.open(), MetadataUnavailable)
        assert any("certificate verify failed" in event.get("sentence", "") for event in logged)

    async def test_tls_where_there_is_none(self) -> None:
        """A server that speaks no TLS just breaks the connection; the log says what to look at."""
        self.started()
        with capturedLogs() as logged:
            await failure(self.redis_store("test:", tls=True, op_timeout_seconds=0.5).open(), MetadataUnavailable)
        assert any("Does the server use TLS" in event.get("sentence", "") for event in logged)

    async def test_no_certificates(self) -> None:
        """A file that has none is refused, by its name."""
        self.started()
        path = Path(tempfile.mkdtemp(prefix="callfs-redis-tls-")) / "ca.pem"
        path.write_text("nothing")
        refusal = await failure(self.redis_store("test:", tls=True, ca_file=path).open(), StoreUnusable)
        assert str(path) in str(refusal)
        with pytest.raises(UnusableCAFile):
            self.locks(RedisAccess(self.server.address, tls=True, ca_file=path))

    async def test_an_outage_in_the_log(self) -> None:
        """Its begin and its end are a line each, for the store and for the locks, however many requests meet it."""
        server = self.started()
        store = await self.opened("test:", op_timeout_seconds=0.3)
        locks = self.locks(RedisAccess(server.address))
        await locks.check()
        with capturedLogs() as logged:
            server.kill()
            for _ in range(3):
                await failure(store.get("/"), MetadataUnavailable)
            server.start()
            for _ in range(200):
                if len(events(logged, "redis_available")) == 2:
                    break
                await deferLater(reactor, 0.05)
        for name in ("redis_unavailable", "redis_available"):
            assert sorted(event["component"] for event in events(logged, name)) == ["locks", "metadata"]

    async def test_a_refusal_that_is_mended(self) -> None:
        """The end of an outage is one line, also when the server refused the credentials meanwhile."""
        server = self.started()
        await self.opened("test:", op_timeout_seconds=0.3)
        with capturedLogs() as logged:
            server.configure(requirepass=PASSWORD)
            server.password = PASSWORD
            server.cut_connections()
            for _ in range(200):
                if any("NOAUTH" in event.get("sentence", "") for event in logged):
                    break
                await deferLater(reactor, 0.05)
            server.configure(requirepass="")
            server.password = None
            for _ in range(200):
                if events(logged, "redis_available"):
                    break
                await deferLater(reactor, 0.05)
        assert len(events(logged, "redis_available")) == 1


def events(logged: list[dict[str, Any]], name: str) -> list[dict[str, Any]]:
    """Those of this name."""
    return [event for event in logged if event.get("event") == name]
