"""A file that is replaced over WebDAV keeps its mode, owner and links."""

from typing import Any

from twisted.trial.unittest import TestCase

from callfs.fs.copies.copy_file import CopyReaders
from callfs.metadata.sqlite.facts import SqliteFacts
from callfs.metadata.system_attributes import of_content
from callfs.model import LinkTerms, Principal
from callfs.sharing import Intent
from tests.support.engine import ALICE, BOB, read_all, redeem
from tests.web.webdav.case import LOCK, WebdavCase

ADMIN = Principal("root", is_admin=True)
Step = tuple[str, str, str]
SAVES: dict[str, list[Step]] = {
    "in place": [("PUT", "doc", "")],
    "temporary file": [("PUT", "doc.part", ""), ("MOVE", "doc.part", "doc")],
    "copy": [("PUT", "draft", ""), ("COPY", "draft", "doc"), ("DELETE", "draft", "")],
    "Word": [
        ("PUT", "~WRD0000.tmp", ""),
        ("MOVE", "doc", "~WRL0001.tmp"),
        ("MOVE", "~WRD0000.tmp", "doc"),
        ("DELETE", "~WRL0001.tmp", ""),
    ],
    "Excel": [
        ("PUT", "5A3B1000", ""),
        ("MOVE", "doc", "9C41D2E7.tmp"),
        ("MOVE", "5A3B1000", "doc"),
        ("DELETE", "9C41D2E7.tmp", ""),
    ],
    "Vim": [("MOVE", "doc", "doc~"), ("PUT", "doc", ""), ("DELETE", "doc~", "")],
}


class TestReplacing(WebdavCase):
    async def link(self, path: str) -> str:
        return (await self.filesystem.links.issue(ALICE, path, 600, LinkTerms(), None)).token

    async def linked_content(self, token: str) -> bytes:
        return await read_all(await redeem(self.filesystem, token))

    async def test_saves(self) -> None:
        """In each way of saving, the document is private after every command, and keeps its owner and link."""
        modes: list[int] = []
        apply = self.store.apply

        async def watch(command: Any) -> Any:
            result = await apply(command)
            if (document := await self.store.inner.get(f"{directory}/doc")) is not None:
                modes.append(document.mode)
            return result

        self.store.apply = watch
        for name, steps in SAVES.items():
            for user, is_linked in ((ALICE, False), (ALICE, True), (ADMIN, False), (ADMIN, True)):
                directory = f"/{name} {user.user} {is_linked}"
                await self.put(f"{directory}/doc", b"old", mode=0o640)
                token = await self.link(f"{directory}/doc") if is_linked else None
                for method, path, to in steps:
                    headers = {"to": f"{directory}/{to}"} if to else {}
                    body = b"new" if method == "PUT" else b""
                    assert await self.status(method, f"{directory}/{path}", body, user, **headers) in (201, 204)
                assert await self.tree(directory) == [f"{directory}/doc"]
                assert (await self.inode(f"{directory}/doc")).owner == "alice", directory
                assert await self.content(f"{directory}/doc") == b"new"
                assert token is None or await self.linked_content(token) == b"new"
                assert set(modes) == {0o640}, directory

    async def test_only_a_save_reads_a_vacancy(self):
        keys, records = [], SqliteFacts.records
        TestCase.patch(
            self, SqliteFacts, "records", lambda *arguments: keys.append(arguments[1]) or records(*arguments)
        )
        await self.put("/plain")
        await self.put("/plain")
        assert await self.status("PUT", "/plain", b"new") == 204
        assert keys == []
        assert await self.status("PUT", "/saved", b"new") == 201
        assert [key.partition("/")[0] for key in keys] == ["vacancy"]

    async def test_kept_backup(self) -> None:
        """A backup keeps the old content and mode, and a lock that its rename ended does not return."""
        await self.put("/doc", b"old", mode=0o600)
        await self.link("/doc")
        token = await self.lock("/doc")
        assert await self.status("MOVE", "/doc", to="/doc.bak", If=f"({token})") == 201
        assert await self.status("LOCK", "/doc", LOCK) == 201
        assert (await self.content("/doc.bak"), await self.content("/doc")) == (b"old", b"")
        assert [(await self.inode(path)).mode for path in ("/doc", "/doc.bak")] == [0o600, 0o600]

    async def test_previous_backup(self) -> None:
        """A document keeps its mode and link if each save replaces the previous backup."""
        await self.put("/doc", b"0", mode=0o640)
        token = await self.link("/doc")
        for content, status in ((b"1", 201), (b"2", 204)):
            assert await self.status("MOVE", "/doc", to="/doc~") == status
            assert await self.status("PUT", "/doc", content) == 201
        assert ((await self.inode("/doc")).mode, await self.content("/doc~")) == (0o640, b"1")
        assert await self.linked_content(token) == b"2"

    async def test_unrelated_successor(self) -> None:
        """A link follows its file after an ordinary rename, after a minute, and past another user's file."""
        for name, to, seconds, user in (("a", "b", 0, ALICE), ("c", "c~", 61, ALICE), ("d", "d~", 0, BOB)):
            await self.put(f"/{name}", b"old")
            token = await self.link(f"/{name}")
            await self.dav("MOVE", f"/{name}", to=f"/{to}")
            await self.advance(seconds)
            await self.put("/other" + name)
            assert await self.status("PUT", f"/{name}", b"unrelated", user) == 201
            assert (await self.inode(f"/{name}")).owner == user.user
            assert await self.linked_content(token) == b"old"

    async def test_backup_with_another_extension(self):
        await self.put("/notes.txt", b"0", mode=0o600)
        for number in range(10):
            await self.put(f"/notes {number}")
        token = await self.link("/notes.txt")
        for content in (b"1", b"2"):
            await self.dav("MOVE", "/notes.txt", to="/notes.bak")
            await self.dav("PUT", "/notes.txt", content)
        assert ((await self.inode("/notes.txt")).mode, await self.content("/notes.bak")) == (0o600, b"1")
        assert await self.linked_content(token) == b"2"

    async def test_only_the_same_user_in_the_same_directory_succeeds_a_backup(self):
        for directory, user in (("/a", ADMIN), ("/b", ALICE)):
            await self.put("/a/doc", b"old")
            token = await self.link("/a/doc")
            await self.dav("MOVE", "/a/doc", to="/a/doc~")
            await self.patch("/a/doc~", {"destination": f"{directory}/doc~", "create_parents": True})
            assert await self.status("PUT", f"{directory}/doc", b"unrelated", user) == 201
            assert (await self.inode(f"{directory}/doc")).owner == user.user
            assert await self.linked_content(token) == b"old"
            await self.filesystem.session(ADMIN).remove(directory, recursive=True)

    async def test_a_save_is_one_command(self):
        await self.put("/doc", b"old")
        token, lock = await self.link("/doc"), await self.lock("/doc")
        new = (await self.put("/new", b"new")).inode
        apply, commands = self.store.apply, []
        self.store.apply = lambda command: (commands.append(command), apply(command))[1]
        assert await self.status("MOVE", "/new", to="/doc", If=f"</dav/doc> ({lock})") == 204
        assert (len(commands), (await self.inode("/doc")).etag) == (1, new.etag)
        assert await self.linked_content(token) == b"new"

    async def test_conditional_copy_keeps_the_link(self):
        await self.put("/doc", b"old", mode=0o640)
        token, etag = await self.link("/doc"), (await self.put("/new", b"new")).inode.etag
        assert await self.status("COPY", "/new", to="/doc", if_match=etag) == 204
        assert ((await self.inode("/doc")).mode, await self.linked_content(token)) == (0o640, b"new")

    async def test_undone_backup(self) -> None:
        """Moving a backup back is an ordinary rename."""
        before = (await self.put("/doc")).inode
        await self.link("/doc")
        await self.dav("MOVE", "/doc", to="/doc~")
        assert await self.status("MOVE", "/doc~", to="/doc") == 201
        after = await self.inode("/doc")
        assert (await self.tree(), after.id, of_content(after.headers)) == (["/doc"], before.id, None)

    async def test_private_source(self) -> None:
        """A private file does not become readable by replacing a public one."""
        for number, (method, is_linked) in enumerate((("MOVE", False), ("MOVE", True), ("COPY", False))):
            await self.put(f"/{number}/secret", b"secret", mode=0o600)
            await self.put(f"/{number}/public")
            if is_linked:
                await self.link(f"/{number}/public")
            assert await self.status(method, f"/{number}/secret", to=f"/{number}/public") == 204
            assert await self.status("GET", f"/{number}/public", by=BOB) == 403

    async def test_private_backup(self) -> None:
        """A private backup is not replaced by a public one."""
        await self.put("/doc")
        await self.put("/doc.bak", mode=0o600)
        assert await self.status("MOVE", "/doc", to="/doc.bak") == 204
        assert (await self.inode("/doc.bak")).mode == 0o600

    async def test_private_directory(self) -> None:
        """A private directory is not replaced by a public one."""
        for method in ("COPY", "MOVE"):
            await self.put("/new/f")
            await self.put(f"/{method}/f")
            await self.patch(f"/{method}", {"mode": "0700"})
            assert await self.status(method, "/new", to=f"/{method}") == 204
            assert (await self.inode(f"/{method}")).mode == 0o700

    async def test_attributes_of_the_source(self) -> None:
        """A locked file that is replaced keeps its lock, and gets the source's mtime and properties."""
        await self.put("/doc")
        await self.set_properties("/doc", '<old xmlns="urn:x">1</old>')
        token = await self.lock("/doc")
        await self.dav("PUT", "/new", b"new", x_oc_mtime="1000")
        await self.set_properties("/new", '<new xmlns="urn:x">2</new>')
        assert await self.status("MOVE", "/new", to="/doc", If=f"</dav/doc> ({token})") == 204
        assert [await self.property("/doc", "urn:x", name) for name in ("old", "new")] == ["", "2"]
        assert (await self.inode("/doc")).mtime == 1_000_000_000
        assert await self.status("PUT", "/doc", b"x") == 423

    async def test_source_that_cannot_be_removed(self) -> None:
        """A move that is refused for its source leaves the destination unchanged."""
        await self.put("/doc", b"old")
        await self.link("/doc")
        await self.put("/foreign", principal=BOB)
        await self.lock("/locked")
        assert [await self.status("MOVE", path, to="/doc") for path in ("/foreign", "/locked")] == [403, 423]
        assert await self.content("/doc") == b"old"

    async def test_backup_that_changed_owner_is_not_succeeded(self):
        await self.put("/doc", b"old")
        await self.dav("MOVE", "/doc", to="/doc~")
        await self.patch("/doc~", {"owner": "bob"}, principal=ADMIN)
        assert await self.status("PUT", "/doc", b"new") == 201
        assert (await self.inode("/doc")).owner == "alice"

    async def test_a_copy_succeeds_a_deleted_private_file(self):
        await self.put("/draft")
        await self.put("/doc", mode=0o600)
        assert await self.status("DELETE", "/doc") == 204
        answer = await self.send(
            "COPY", "/dav/draft", b"", {"Destination": "/dav/doc", "X-CallFS-Readers": "source"}
        )
        assert ((await self.inode("/doc")).mode, answer.headers["X-CallFS-Readers"]) == (0o600, "private")

    async def test_source_that_has_moved(self):
        """Its former ancestors can no longer be checked, so the copy is private."""
        source = (await self.put("/private/doc")).inode
        await self.patch("/private", {"mode": "0700", "name": "renamed"})
        assert await CopyReaders(Intent.SOURCE).intent(self.filesystem.context, source, "/copy") is Intent.PRIVATE

    async def test_source_that_has_become_private(self):
        source = (await self.put("/doc")).inode
        await self.patch("/doc", {"mode": "0600"})
        assert await CopyReaders(Intent.SOURCE).intent(self.filesystem.context, source, "/copy") is Intent.PRIVATE
