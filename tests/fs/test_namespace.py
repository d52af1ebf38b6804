"""Copying, making directories, moving, removing, listing."""

from collections.abc import Awaitable, Callable
from typing import Any
from unittest import mock

from twisted.internet.defer import CancelledError, gatherResults

from callfs.errors import (
    BadRequest,
    ContentLost,
    DirectoryNotEmpty,
    FileAlreadyExists,
    FileNotFound,
    MetadataUnavailable,
    NotADirectory,
    NotAFile,
    ParentNotADirectory,
    PeerUnavailable,
    PermissionDenied,
    PreconditionFailed,
    ResourceLocked,
)
from callfs.fs.types import MoveRequest
from callfs.fs.write.spec import WriteSpec
from callfs.metadata.commands import AttributeChanges
from callfs.model import Preconditions
from callfs.storage import tree_walk
from callfs.storage.settings import EngineSettings
from tests.support.commands import Commands
from tests.support.engine import ADMIN, ALICE, BOB, NODE, SECOND, EngineCase, outcome, settled, started


class TestCopy(EngineCase):
    async def setUp(self) -> None:
        await super().setUp()
        self.data = bytes(range(256)) * 10_000
        await self.put("/source", self.data, content_type="image/png")

    async def test_copy(self) -> None:
        """A new file of the caller's, with content, type and entity tag of the source, and bytes of its own."""
        written = await self.filesystem.session(BOB).copy_file("/source", "/d/copy", WriteSpec(create_only=True))
        source = await self.filesystem.session(ALICE).stat("/source")
        assert written.created
        assert written.inode.owner == "bob"
        assert written.inode.content_type == "image/png"
        assert written.inode.etag == source.etag
        assert written.inode.blob.sha256 == source.blob.sha256
        assert written.inode.blob.id != source.blob.id
        await self.filesystem.session(ALICE).remove("/source")
        await self.backend.inner.delete(source.blob.id)
        assert await self.content("/d/copy") == self.data
        assert self.backend.readers == set()

    async def test_private_ancestors_count(self):
        """Inside the same private directory, the copy needs no protection of its own."""
        await self.put("/private/inner/file")
        private = MoveRequest(source="/private", destination="/private", attributes=AttributeChanges(mode=0o750))
        await self.filesystem.session(ALICE).move(private)
        for path, mode in (("/copy", 0o600), ("/private-not/copy", 0o600), ("/private/copy", 0o644)):
            assert (
                await self.filesystem.session(ALICE).copy_file(
                    "/private/inner/file", path, WriteSpec(create_only=True)
                )
            ).inode.mode == mode

    async def test_empty(self) -> None:
        """An empty file can be copied."""
        await self.put("/empty", b"")
        await self.filesystem.session(ALICE).copy_file("/empty", "/copy", WriteSpec(create_only=True))
        assert await self.content("/copy") == b""

    async def test_refusals(self) -> None:
        """No source, a directory, something there already, an unknown backend, a condition that fails."""

        def copy(source, path, **options):
            return self.filesystem.session(ALICE).copy_file(source, path, WriteSpec(create_only=True, **options))

        await self.refused(FileNotFound, copy("/x", "/copy"))
        await self.refused(NotAFile, copy("/", "/copy"))
        await self.refused(FileAlreadyExists, copy("/source", "/source"))
        await self.refused(ParentNotADirectory, copy("/source", "/source/x"))
        await self.refused(BadRequest, copy("/source", "/copy", backend="s3"))
        failing = Preconditions(if_match=("*",))
        await self.refused(PreconditionFailed, copy("/source", "/copy", preconditions=failing))
        await self.nothing_left()

    async def test_snapshot(self) -> None:
        """The copy is what the source was when it was opened, whatever is written meanwhile."""
        self.backend.steps.hold("read")
        arrival = self.backend.steps.arrival("read")
        copy = started(self.filesystem.session(ALICE).copy_file("/source", "/copy", WriteSpec(create_only=True)))
        await arrival
        await self.put("/source", b"new")
        self.backend.steps.release("read")
        await copy
        assert await self.content("/copy") == self.data

    async def test_rotten_source(self) -> None:
        """Bytes that aren't what was stored are not copied; the log and a metric say so."""
        original = (await self.filesystem.session(ALICE).stat("/source")).blob.id
        await self.backend.inner.delete(original)
        staged = await self.backend.inner.stage(original)
        await staged.write(b"?" * len(self.data))
        await staged.commit()
        await self.refused(
            ContentLost, self.filesystem.session(ALICE).copy_file("/source", "/copy", WriteSpec(create_only=True))
        )
        assert self.metrics.of["error", "engine", "blob_checksum_mismatch"] == 1
        await self.nothing_left()

    async def test_read_fails(self) -> None:
        """A read that fails half-way leaves nothing."""
        self.backend.steps.fail("read", None, PeerUnavailable("input/output error"))
        await self.refused(
            PeerUnavailable,
            self.filesystem.session(ALICE).copy_file("/source", "/copy", WriteSpec(create_only=True)),
        )
        await self.nothing_left()

    async def test_client_gone(self) -> None:
        """A client that goes during the copying leaves nothing."""
        self.backend.steps.hold("read")
        arrival = self.backend.steps.arrival("read")
        copy = started(self.filesystem.session(ALICE).copy_file("/source", "/copy", WriteSpec(create_only=True)))
        await arrival
        copy.cancel()
        await self.refused(CancelledError, copy)
        await self.nothing_left()


class TestDirectories(EngineCase):
    async def test_make(self) -> None:
        """A directory with its parents; one that is there stays."""
        made = await self.filesystem.session(ALICE).create_directory("/a/b")
        again = await self.filesystem.session(BOB).create_directory("/a/b")
        assert (made.created, again.created) == (True, False)
        assert again.inode == made.inode
        assert self.metrics.of["file", "create", "metadata"] == 1

    async def test_refusals(self) -> None:
        """A file is there, or above."""
        await self.put("/f")
        await self.refused(FileAlreadyExists, self.filesystem.session(ALICE).create_directory("/f"))
        await self.refused(ParentNotADirectory, self.filesystem.session(ALICE).create_directory("/f/d"))
        assert self.locks.held == []

    async def test_root(self) -> None:
        """The root is always there."""
        assert not (await self.filesystem.session(ALICE).create_directory("/")).created


class TestRemove(EngineCase):
    async def test_file(self) -> None:
        """A file goes, its blob is garbage, the janitor is told."""
        await self.put("/f")
        await self.filesystem.session(ALICE).remove("/f")
        await self.refused(FileNotFound, self.filesystem.session(ALICE).stat("/f"))
        assert self.kicks == 1
        assert self.metrics.of["file", "delete", "localfs"] == 1

    async def test_tree(self) -> None:
        """A tree goes when that is said."""
        await self.put("/d/e/f")
        await self.refused(DirectoryNotEmpty, self.filesystem.session(ALICE).remove("/d"))
        await self.filesystem.session(ALICE).remove("/d", recursive=True)
        await self.refused(FileNotFound, self.filesystem.session(ALICE).stat("/d/e/f"))

    async def test_refusals(self) -> None:
        """Nothing there, the root, another's, a file with a slash, a condition that fails; nothing is removed."""
        await self.put("/f")
        session = self.filesystem.session
        await self.refused(FileNotFound, session(ALICE).remove("/x"))
        await self.refused(BadRequest, session(ADMIN).remove("/", recursive=True))
        await self.refused(PermissionDenied, session(BOB).remove("/f"))
        await self.refused(NotADirectory, session(ALICE).remove("/f", directory_expected=True))
        failing = Preconditions(if_match=('"x"',))
        await self.refused(PreconditionFailed, session(ALICE).remove("/f", preconditions=failing))
        assert self.kicks == 0
        assert await self.content("/f") == b"content"
        assert self.locks.held == []


class TestMove(EngineCase):
    async def move(self, source: str, destination: str, principal: Any = ALICE, **options: Any) -> Any:
        """Move something."""
        request = MoveRequest(source=source, destination=destination, **options)
        return (await self.filesystem.session(principal).move(request)).inode

    async def test_file(self) -> None:
        """A file moves; identity, entity tag and blob stay, no byte travels."""
        before = (await self.put("/f")).inode
        after = await self.move("/f", "/g")
        assert (after.path, after.id, after.etag, after.blob) == ("/g", before.id, before.etag, before.blob)
        assert self.metrics.of["file", "move", "localfs"] == 1
        assert self.kicks == 0

    async def test_tree(self) -> None:
        """A tree moves whole."""
        await self.put("/a/b/c")
        await self.move("/a", "/x/y", create_parents=True)
        assert await self.content("/x/y/b/c") == b"content"

    async def test_overwrite(self) -> None:
        """What is overwritten becomes garbage, and the janitor is told."""
        await self.put("/f", b"one")
        await self.put("/g", b"two")
        await self.refused(FileAlreadyExists, self.move("/f", "/g"))
        await self.move("/f", "/g", overwrite=True)
        assert await self.content("/g") == b"one"
        assert self.kicks == 1

    async def test_attributes(self) -> None:
        """Attributes change in place."""
        await self.put("/f")
        inode = await self.move("/f", "/f", attributes=AttributeChanges(mode=0o600, content_type="text/plain"))
        assert (inode.mode, inode.content_type) == (0o600, "text/plain")
        assert self.metrics.of["file", "update", "localfs"] == 1

    async def test_where_it_is_already(self) -> None:
        """Backend and instance that the bytes have already are no obstacle, for a file or a tree."""
        await self.put("/d/f")
        await self.move("/d/f", "/d/g", backend="localfs")
        await self.move("/d", "/e", backend="localfs", instance="node-1")
        assert await self.content("/e/g") == b"content"

    async def test_nothing_to_do(self) -> None:
        """The same place with nothing to relocate is refused."""
        await self.put("/f")
        await self.refused(BadRequest, self.move("/f", "/f"))
        await self.refused(BadRequest, self.move("/f", "/f", backend="localfs"))

    async def test_refusals(self) -> None:
        """No source, unknown backend or instance, another's, a missing parent; nothing is held or changed."""
        await self.put("/f")
        await self.refused(FileNotFound, self.move("/x", "/y"))
        await self.refused(FileNotFound, self.move("/x", "/y", backend="localfs"))
        await self.refused(BadRequest, self.move("/f", "/g", backend="s3"))
        await self.refused(BadRequest, self.move("/f", "/g", instance="node-9"))
        await self.refused(PermissionDenied, self.move("/f", "/g", principal=BOB))
        await self.refused(BadRequest, self.move("/f", "/d/g"))
        assert self.locks.held == []
        assert await self.content("/f") == b"content"


class TestChangesOfNames(EngineCase):
    """What holds for every change that has no body."""

    def changes(self) -> dict[str, Callable[[], Awaitable[Any]]]:
        """By command."""
        filesystem = self.filesystem
        return {
            "CreateDirectory": lambda: filesystem.session(ALICE).create_directory("/d/new"),
            "Remove": lambda: filesystem.session(ALICE).remove("/d/f"),
            "Move": lambda: filesystem.session(ALICE).move(MoveRequest(source="/d/f", destination="/d/moved")),
        }

    async def test_locked(self) -> None:
        """A path in use refuses after the time limit; nothing is held then."""
        await self.put("/d/f")
        leases = await self.locks.inner.acquire(("/d/f", "/d/new", "/d/moved"), 0)
        for change in self.changes().values():
            attempt = started(change())
            await self.idle()
            await self.advance(10.1)
            await self.refused(ResourceLocked, attempt)
        for lease in leases:
            await lease.release()
        assert self.locks.held == []

    async def test_store_down(self) -> None:
        """Without a store nothing changes, and no lock stays."""
        await self.put("/d/f")
        for name, change in self.changes().items():
            self.store.steps.fail(name, MetadataUnavailable("down"))
            await self.refused(MetadataUnavailable, change())
        assert self.locks.held == []
        assert await self.content("/d/f") == b"content"

    async def test_silent_lock_service(self) -> None:
        """A change is answered although its lock can't be given back just now; the node's end waits for that."""
        self.locks.steps.hold("release")
        for change in self.changes().values():
            await self.put("/d/f")
            await change()
        ended = started(self.filesystem.wait_for_background_tasks())
        assert not ended.called
        self.locks.steps.release("release")
        await ended

    async def test_client_gone(self) -> None:
        """A change that has begun goes on to its end, and no lock stays."""
        for name, change in self.changes().items():
            await self.put("/d/f")
            self.store.steps.hold(name)
            arrival = self.store.steps.arrival(name)
            attempt = started(change())
            await arrival
            attempt.cancel()
            await self.refused(CancelledError, attempt)
            self.store.steps.release(name)
            done = f"applied {name}"
            await settled(lambda done=done: self.store.steps.passed[done] == 1 and not self.locks.held)

    async def test_client_gone_while_waiting_for_the_lock(self) -> None:
        """A wait for a lock that nobody needs any more doesn't keep the lock."""
        await self.put("/d/f")
        for change in self.changes().values():
            self.locks.steps.hold("acquire")
            attempt = started(change())
            await settled(lambda: self.locks.steps.passed["acquire"] > 0)
            attempt.cancel()
            await self.refused(CancelledError, attempt)
            self.locks.steps.release("acquire")
            await settled(lambda: not self.locks.held)


def flat(pages: list[list[str]]) -> list[str]:
    """All entries of some pages."""
    return [entry for page in pages for entry in page]


class TestListing(EngineCase):
    async def test_closed_directories_side_by_side(self) -> None:
        """What is in others' closed directories is neither shown nor read, but for a little."""
        make = Commands()
        homes = [f"/home/{number}" for number in range(10)]
        files = [make.create(f"{home}/{number}", "bob") for home in homes for number in range(40)]
        await gatherResults([self.store.apply(command) for command in files])
        await gatherResults([self.store.apply(make.change(home, "bob", mode=0o700)) for home in homes])
        page = await self.filesystem.session(ALICE).list_page("/home", recursive=True)
        assert [inode.path for inode in page.entries] == homes
        assert self.store.walked < 600

    async def test_paths_that_a_move_made_too_long(self) -> None:
        """A directory that no request can name is shown, but not what is in it: a cursor couldn't say where."""
        above = "/" + "/".join(["x" * 200] * 20)
        await self.filesystem.session(ALICE).create_directory(above)
        await self.put("/long/" + "/".join(["y" * 200] * 8))
        await self.filesystem.session(ALICE).move(MoveRequest(source="/long", destination=f"{above}/b"))
        for principal in (ALICE, ADMIN):
            shown = [
                inode.path
                for inode in (await self.filesystem.session(principal).list_page(above, recursive=True)).entries
            ]
            assert shown == [f"{above}/b", f"{above}/b/{'y' * 200}"]

    async def setUp(self) -> None:
        await super().setUp()
        self.names = ["/a", "/a.b", "/a/x", "/a/y/z", "/b", "/é", "/😀"]
        for name in ("/a/x", "/a/y/z", "/a.b", "/b", "/é", "/😀"):
            await self.put(name)

    async def pages(self, path: str, limit: int, **options: Any) -> list[list[str]]:
        """All pages of a listing."""
        found, after = [], ""
        while True:
            page = await self.filesystem.session(BOB).list_page(path, after=after, limit=limit, **options)
            assert page.directory.path == path
            found.append([inode.path for inode in page.entries])
            if page.after is None:
                return found
            after = page.after

    async def test_children(self) -> None:
        """A directory's own entries, bytewise, the same whatever the size of the pages."""
        expected = ["/a", "/a.b", "/b", "/é", "/😀"]
        for limit in (1, 2, 4, 5, 6, 1000):
            pages = await self.pages("/", limit)
            assert flat(pages) == expected
            assert all(len(page) == limit for page in pages[:-1])
        assert len(await self.pages("/", 5)) == 1

    async def test_walk(self) -> None:
        """The whole tree by path, bytewise, the same whatever the size of the pages."""
        expected = sorted(["/a", "/a.b", "/a/x", "/a/y", "/a/y/z", "/b", "/é", "/😀"], key=str.encode)
        for limit in (1, 3, 8, 1000):
            assert flat(await self.pages("/", limit, recursive=True)) == expected

    async def test_depth(self) -> None:
        """The depth counts from the directory's own children."""
        assert flat(await self.pages("/a", 1, recursive=True, max_depth=0)) == ["/a/x", "/a/y"]
        assert flat(await self.pages("/a", 1, recursive=True, max_depth=1)) == ["/a/x", "/a/y", "/a/y/z"]

    async def test_empty(self) -> None:
        """An empty directory is one empty page."""
        await self.filesystem.session(ALICE).create_directory("/empty")
        assert await self.pages("/empty", 10) == [[]]

    async def test_refusals(self) -> None:
        """Nothing there, or a file."""
        await self.refused(FileNotFound, self.filesystem.session(ALICE).list_page("/x"))
        await self.refused(NotADirectory, self.filesystem.session(ALICE).list_page("/b"))

    async def test_moved_while_it_is_read(self) -> None:
        """A directory that is moved away while its page is read isn't there: it never looks empty."""
        for step, recursive in (("list_children", False), ("walk", True)):
            self.store.steps.hold(step)
            arrival = self.store.steps.arrival(step)
            listing = started(self.filesystem.session(BOB).list_page("/a", recursive=recursive))
            await arrival
            await self.filesystem.session(ALICE).move(MoveRequest(source="/a", destination="/moved"))
            self.store.steps.release(step)
            assert isinstance(await outcome(listing), FileNotFound)
            await self.filesystem.session(ALICE).move(MoveRequest(source="/moved", destination="/a"))

    async def test_replaced_while_it_is_read(self) -> None:
        """A directory in whose place another comes while its page is read is listed as the new one."""
        self.store.steps.hold("walk")
        arrival = self.store.steps.arrival("walk")
        listing = started(self.filesystem.session(BOB).list_page("/a", recursive=True))
        await arrival
        await self.filesystem.session(ALICE).remove("/a", recursive=True)
        await self.put("/a/new")
        self.store.steps.release("walk")
        page = await listing
        assert [inode.path for inode in page.entries] == ["/a/new"]
        assert page.directory == await self.filesystem.session(ALICE).stat("/a")


class TestPrivateSubtrees(EngineCase):
    async def test_no_cursor_reveals_their_contents(self):
        """The contents of /a do not follow it directly, so a page can start between the two."""
        for path in ("/a/secret", "/a/sub/secret", "/a/\U0010ffffx", "/a.txt", "/b/a/secret", "/b/a-b/public"):
            await self.put(path)
        for path in ("/a", "/b/a"):
            private = MoveRequest(source=path, destination=path, attributes=AttributeChanges(mode=0o700))
            await self.filesystem.session(ALICE).move(private)
        visible = ["/a", "/a.txt", "/b", "/b/a", "/b/a-b", "/b/a-b/public"]
        for after in ("", *visible, "/a.", "/a/", "/a/sub", "/a/sub.", "/b/a."):
            page = await self.filesystem.session(BOB).list_page("/", recursive=True, after=after)
            assert [inode.path for inode in page.entries] == [path for path in visible if path > after], after


class TestSeveralPages(EngineCase):
    async def setUp(self):
        await super().setUp()
        self.names = ["/d/a", "/d/b", "/d/c"]
        for path in self.names:
            await self.put(path)

    async def test_descendants(self):
        self.patch(tree_walk, "_PAGE_SIZE", 1)
        pages = tree_walk.descendant_pages(self.store, await self.store.get("/d"))
        assert [inode.path async for page in pages for inode in page] == self.names


class TestGarbageDelay(EngineCase):
    async def test_configured_delay(self):
        filesystem = self.make_filesystem(settings=EngineSettings(instance_id=NODE, garbage_delay_seconds=5))
        await self.put("/f")
        apply = self.store.apply = mock.Mock(wraps=self.store.apply)
        await filesystem.session(ALICE).remove("/f")
        assert apply.call_args.args[0].garbage_not_before_at == self.now() + 5 * SECOND
