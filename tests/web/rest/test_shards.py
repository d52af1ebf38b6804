"""Manifests and single shards."""

import hashlib
from typing import Any

import pytest

from callfs.backends.interfaces import BlobDamaged
from callfs.fs.filesystem import Filesystem
from callfs.storage.settings import EngineSettings, ErasureSettings
from tests.support.engine import BOB, NODE
from tests.support.routes import RouteCase

CONTENT = hashlib.shake_256(b"content").digest(2 * 8192 + 5)


class TestShards(RouteCase):
    async def setUp(self) -> None:
        await super().setUp()
        self.written = await self.send("PUT", "/v1/files/a%20b/f?data_shards=2&parity_shards=1", CONTENT)

    def make_filesystem(self, **changes: Any) -> Filesystem:
        """One that codes files."""
        settings = EngineSettings(instance_id=NODE, erasure=ErasureSettings(enabled=True, chunk_size=4096))
        return super().make_filesystem(settings=settings, **changes)

    async def manifest(self) -> dict[str, Any]:
        """What the server says of the file."""
        answer = await self.get("/a b/f", "manifest=true")
        assert (answer.status, answer.headers["ETag"]) == (200, self.written.headers["ETag"])
        found: dict[str, Any] = answer.json()
        return found

    async def test_an_upload_in_shards(self) -> None:
        """It reads as any other; the answers say what it survives, on one node nothing."""
        assert (self.written.status, self.written.headers["X-CallFS-Erasure-Tolerance"]) == (201, "0")
        answer = await self.get("/a b/f")
        assert (answer.status, answer.body) == (200, CONTENT)
        assert answer.headers["X-CallFS-Backend"] == "erasure"
        assert answer.headers["X-CallFS-Erasure-Tolerance"] == "0"
        assert (await self.get("/a b/f", range="bytes=8190-8195")).body == CONTENT[8190:8196]

    async def test_the_manifest(self) -> None:
        """All that a client needs to rebuild the file."""
        manifest = await self.manifest()
        shards = manifest.pop("shards")
        assert manifest == {
            "path": "/a b/f",
            "original_size": len(CONTENT),
            "erasure_profile": {"data_shards": 2, "parity_shards": 1, "shard_size": 8195, "chunk_size": 4096},
            "codec": "zfec",
            "sha256": hashlib.sha256(CONTENT).hexdigest(),
            "tolerance": 0,
        }
        assert [shard["index"] for shard in shards] == [0, 1, 2]
        assert {(shard["instance_id"], shard["size"]) for shard in shards} == {(NODE, 8195)}
        assert shards[2]["endpoint"] == "https://files.example/v1/shards/a%20b/f/2"

    async def test_the_manifest_by_cookie(self) -> None:
        """What a browser gets by its cookie isn't for caches that others share."""
        answer = await self.get("/a b/f", "manifest=true", cookie="callfs_read_443=x")
        assert answer.headers["Cache-Control"] == "private, no-cache"

    async def test_a_shard(self) -> None:
        """Its bytes have the manifest's checksum, and the file's entity tag."""
        for shard in (await self.manifest())["shards"]:
            target = shard["endpoint"].removeprefix("https://files.example")
            answer = await self.send("GET", target, headers={"If-Match": self.written.headers["ETag"]})
            assert (answer.status, hashlib.sha256(answer.body).hexdigest()) == (200, shard["checksum"])
            assert answer.headers["ETag"] == self.written.headers["ETag"]
            part = await self.send("GET", target, headers={"Range": "bytes=-2"})
            assert (part.status, part.body) == (206, answer.body[-2:])
            head = await self.send("HEAD", target)
            assert (head.status, head.response.content_length) == (200, 8195)

    async def test_the_file_has_changed(self) -> None:
        """412: nobody mixes two contents."""
        await self.upload("/a b/f", CONTENT[1:])
        answer = await self.send("GET", "/v1/shards/a%20b/f/0", headers={"If-Match": self.written.headers["ETag"]})
        assert answer.status == 412

    async def test_going_on_with_a_shard(self) -> None:
        """A part is sent as long as the file is the same; of another one the whole shard (RFC 9110, 13.1.5)."""
        target, part = "/v1/shards/a%20b/f/0", {"Range": "bytes=5-"}
        part["If-Range"] = self.written.headers["ETag"]
        assert (await self.send("GET", target, headers=part)).status == 206
        part["If-Range"] = '"another"'
        answer = await self.send("GET", target, headers=part)
        assert (answer.status, len(answer.body)) == (200, 8195)

    async def test_what_is_no_shard(self) -> None:
        """404 for what isn't there, 400 for what is no index; a plain file has no manifest."""
        await self.upload("/plain", b"x")
        for target, status, code in (
            ("/v1/shards/a%20b/f/3", 404, "SHARD_NOT_FOUND"),
            ("/v1/shards/a%20b/f/-1", 404, "SHARD_NOT_FOUND"),
            ("/v1/shards/a%20b/f/x", 400, "BAD_REQUEST"),
            ("/v1/shards/plain/0", 404, "SHARD_NOT_FOUND"),
            ("/v1/shards/a%20b/0", 404, "SHARD_NOT_FOUND"),
            ("/v1/shards/nothing/0", 404, "FILE_NOT_FOUND"),
            ("/v1/files/plain?manifest=true", 400, "BAD_REQUEST"),
            ("/v1/files/a%20b?manifest=true", 400, "NOT_A_FILE"),
        ):
            answer = await self.send("GET", target)
            assert (answer.status, answer.code) == (status, code), target

    async def test_rights(self) -> None:
        """Whoever may not read the file gets no shard of it."""
        await self.patch("/a b/f", {"mode": "0600"})
        for target in ("/v1/shards/a%20b/f/0", "/v1/files/a%20b/f?manifest=true"):
            assert (await self.send("GET", target, principal=BOB)).status == 403

    async def test_options(self) -> None:
        """The header wins; what can't be had is refused."""
        for number, (query, headers, shards) in enumerate(
            (
                ("erasure=true", {}, 6),
                ("erasure=false", {"X-CallFS-Erasure": "true"}, 6),
                ("data_shards=3", {"X-CallFS-Erasure-Data-Shards": "1"}, 3),
                ("backend=localfs&erasure=1", {}, 6),
                (f"instances={NODE}", {}, 6),
            )
        ):
            target = f"/v1/files/{number}"
            assert (await self.send("POST", f"{target}?{query}", b"x", headers)).status == 201
            assert len((await self.send("GET", f"{target}?manifest=true")).json()["shards"]) == shards
        for query in (
            "data_shards=0",
            "parity_shards=x",
            "data_shards=255",
            "data_shards=200&parity_shards=57",
            "instances=other",
            "instances=",
            "erasure=false&data_shards=2",
            "erasure=true&backend=s3",
        ):
            answer = await self.send("PUT", f"/v1/files/new?{query}", b"x")
            assert (answer.status, answer.code) == (400, "BAD_REQUEST"), query

    async def test_shard_of_the_wrong_size_is_not_served(self):
        shard = (await self.store.get("/a b/f")).blob.shards[0]
        await self.backend.delete(shard.id)
        await self.backend.store(shard.id, b"truncated")
        assert (await self.send("GET", "/v1/shards/a%20b/f/0")).code == "PEER_UNAVAILABLE"

    async def test_damaged_chunk_of_a_shard_is_not_served(self) -> None:
        shard = (await self.store.get("/a b/f")).blob.shards[2]
        intact = (await self.send("GET", "/v1/shards/a%20b/f/2")).body
        await self.backend.delete(shard.id)
        await self.backend.store(shard.id, intact[:-1] + bytes([intact[-1] ^ 1]))
        start = await self.send("GET", "/v1/shards/a%20b/f/2", headers={"range": "bytes=0-8191"})
        assert start.body == intact[:8192]
        with pytest.raises(BlobDamaged):
            await self.send("GET", "/v1/shards/a%20b/f/2")
