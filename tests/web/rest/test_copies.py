"""Copies that run in the background."""

from twisted.internet.defer import Deferred, gatherResults
from twisted.logger import globalLogPublisher
from twisted.trial.unittest import TestCase

from callfs.errors import PeerUnavailable, QuotaExceeded
from callfs.fs.copies import background
from callfs.fs.grants import change_grants
from callfs.jobs.maintenance.janitor import copy_leases
from callfs.model import Level, Principal
from tests.support.engine import ADMIN, ALICE, BOB
from tests.support.routes import RouteCase

LARGE = bytes(100_000)


class TestCopies(RouteCase):
    async def setUp(self):
        await super().setUp()
        for path in ("/from/box/a", "/from/box/sub/b", "/from/file"):
            await self.put(path, LARGE)
        await self.send("POST", "/v1/files/to/")
        self.addCleanup(self.filesystem.wait_for_background_tasks)

    async def start(self, *entries, principal=ALICE, **fields):
        entries = [each if isinstance(each, dict) else {"source": each} for each in entries]
        return await self.send(
            "POST", "/v1/copies", {"directory": "/to", "entries": entries, **fields}, {}, principal
        )

    async def copies(self, principal=ALICE):
        return (await self.send("GET", "/v1/copies", principal=principal)).json()["items"]

    async def result(self, principal=ALICE):
        await self.filesystem.wait_for_background_tasks()
        await self.advance(0.001)
        return (await self.copies(principal))[-1]

    async def copy(self, *entries, principal=ALICE, **fields):
        assert (await self.start(*entries, principal=principal, **fields)).status == 202
        return await self.result(principal)

    async def held(self, *entries, **fields):
        """Start a copy, and hold it before it publishes its first file."""
        self.store.steps.hold("CreateFile")
        arrival = self.store.steps.arrival("CreateFile")
        copy = (await self.start(*entries, **fields)).json()
        await arrival
        await self.idle()
        return copy

    async def tree(self, path="/to"):
        page = await self.filesystem.session(ADMIN).list_page(path, recursive=True)
        return {each.path.removeprefix(path): each.mode for each in page.entries}

    async def test_copy(self):
        await self.patch("/from/box/sub", {"mode": "0700"})
        copy = await self.copy("/from/box", {"source": "/from/file", "name": "other"})
        counts = [copy[name] for name in ("state", "name", "count", "copied", "files", "bytes", "skipped")]
        assert counts == ["done", "box", 2, 2, 3, 3 * len(LARGE), 0]
        assert await self.tree("/to/box") == await self.tree("/from/box")
        assert await self.content("/to/box/sub/b") == await self.content("/to/other") == LARGE

    async def test_a_bad_entry_costs_one_entry(self):
        await self.put("/from/box/bobs/secret", principal=BOB)
        await self.put("/from/box/private", principal=BOB, mode=0o600)
        await self.patch("/from/box/bobs", {"mode": "0700"}, principal=BOB)
        await self.put("/to/taken", b"old")
        self.backend.steps.fail("open", PeerUnavailable("its node is down"))
        taken = {"source": "/from/file", "name": "taken"}
        copy = await self.copy("/from/box", "/missing", "/from/box/bobs", "/to", taken, "/from/file")
        assert [(each["path"], each["code"]) for each in copy["problems"]] == [
            ("/from/box/a", "PEER_UNAVAILABLE"),
            ("/from/box/bobs", "PERMISSION_DENIED"),
            ("/from/box/private", "PERMISSION_DENIED"),
            ("/missing", "FILE_NOT_FOUND"),
            ("/from/box/bobs", "PERMISSION_DENIED"),
            ("/to", "BAD_REQUEST"),
            ("/from/file", "FILE_ALREADY_EXISTS"),
        ]
        assert (copy["state"], copy["copied"], copy["skipped"]) == ("failed", 1, 7)
        assert list(await self.tree()) == ["/box", "/box/sub", "/box/sub/b", "/file", "/taken"]
        assert await self.content("/to/taken") == b"old"

    async def test_a_directory_that_only_leads_to_a_share_is_not_copied(self):
        await self.patch("/from", {"mode": "0700"})
        await change_grants(self.filesystem.context, ADMIN, "/from/box/sub", {"user:bob": Level.READ})
        copy = await self.copy("/from/box", principal=BOB)
        assert ([each["code"] for each in copy["problems"]], await self.tree()) == (["PERMISSION_DENIED"], {})

    async def test_gaps_are_on_record_before_the_copy_appears(self):
        await self.put("/from/box/z", principal=BOB, mode=0o600)
        await self.held("/from/box")
        self.store.steps.hold("applied Move")
        published = self.store.steps.arrival("applied Move")
        self.store.steps.release("CreateFile")
        await published
        assert (await self.copies())[0]["skipped"] == 1
        self.store.steps.release("applied Move")

    async def test_a_failed_directory_leaves_nothing(self):
        self.store.steps.fail("CreateFile", None, QuotaExceeded("the quota is used up"))
        copy = await self.copy("/from/box")
        assert (copy["state"], copy["problems"][0]["code"], await self.tree()) == ("failed", "QUOTA_EXCEEDED", {})

    async def test_only_a_file_replaces_a_file(self):
        await self.put("/to/file", b"old")
        await self.put("/to/box/old")
        copy = await self.copy(*({"source": each, "overwrite": True} for each in ("/from/file", "/from/box")))
        assert [each["code"] for each in copy["problems"]] == ["FILE_ALREADY_EXISTS"]
        assert (await self.content("/to/file"), list(await self.tree("/to/box"))) == (LARGE, ["/old"])

    async def test_privacy(self):
        await self.patch("/from", {"mode": "0700"})
        await self.put("/to/file")
        await self.copy("/from/box", {"source": "/from/file", "overwrite": True})
        assert await self.tree() == {
            "/box": 0o700,
            "/box/a": 0o644,
            "/box/sub": 0o755,
            "/box/sub/b": 0o644,
            "/file": 0o600,
        }
        await self.patch("/from/box/a", {"mode": "0600"})
        await self.copy("/from/box/sub", "/from/box/sub/b", "/from/box/a", share=True)
        tree = await self.tree()
        assert [tree[each] for each in ("/sub", "/b", "/a")] == [0o755, 0o644, 0o600]

    async def test_a_source_that_becomes_private_is_not_published(self):
        await self.put("/from/box/z")
        for share, closed in ((False, "/from"), (True, "/from/box")):
            await self.held({"source": "/from/box", "name": f"{share}"}, share=share, jobs=1)
            await self.patch(closed, {"mode": "0700"})
            self.store.steps.release("CreateFile")
            assert (await self.result())["state"] == "done"
            assert await self.tree(f"/to/{share}") == {"/a": 0o644, "/sub": 0o700, "/sub/b": 0o644, "/z": 0o600}
            await self.patch(closed, {"mode": "0755"})

    async def test_a_source_that_becomes_private_with_all_entries_in_flight_is_not_published(self):
        await self.held("/from/box")
        await self.patch("/from", {"mode": "0700"})
        self.store.steps.release("CreateFile")
        assert ((await self.result())["state"], (await self.tree())["/box"]) == ("done", 0o700)

    async def test_the_topmost_private_copies_are_reported(self):
        for path in ("/from/box/sub/b", "/from/box/sub", "/from/file"):
            await self.patch(path, {"mode": "0700"})
        await self.put("/to/file")
        copy = await self.copy("/from/box", {"source": "/from/file", "overwrite": True}, jobs=4)
        assert copy["private"] == [{"path": "/to/box/sub", "closed": False}, {"path": "/to/file", "closed": True}]
        assert (copy["private_count"], copy["files"]) == (2, 3)

    async def test_a_name_that_is_taken_meanwhile_costs_one_entry(self):
        await self.held("/from/box", in_place=True, jobs=1)
        await self.send("POST", "/v1/files/to/box/sub/")
        self.store.steps.release("CreateFile")
        assert [(each["path"], each["status"]) for each in (await self.result())["problems"]] == [
            ("/from/box/sub", 409)
        ]

    async def test_stop_on_error(self):
        await self.put("/from/box/private", principal=BOB, mode=0o600)
        for in_place, left in ((False, []), (True, ["/box", "/box/a"])):
            copy = await self.copy("/from/box", "/from/file", stop_on_error=True, in_place=in_place)
            assert ([each["status"] for each in copy["problems"]], list(await self.tree())) == ([403], left)

    async def test_only_a_moved_file_stops_a_copy_that_misses_it(self):
        await self.held("/from/box", stop_on_error=True, jobs=1)
        await self.patch("/from/box/sub/b", {"name": "c"})
        self.store.steps.release("CreateFile")
        assert ((await self.result())["state"], await self.tree()) == ("failed", {})
        await self.held("/from/box", stop_on_error=True, jobs=1)
        await self.send("DELETE", "/v1/files/from/box/sub/c")
        self.store.steps.release("CreateFile")
        assert ((await self.result())["state"], list(await self.tree("/to/box"))) == ("done", ["/a", "/sub"])

    async def test_a_private_part_of_the_copy_that_moves_is_not_created_again(self):
        await self.send("DELETE", "/v1/files/from/box/a")
        await self.patch("/from/box/sub", {"mode": "0700"})
        await self.held("/from/box", in_place=True)
        await self.patch("/to/box/sub", {"name": "moved"})
        self.store.steps.release("CreateFile")
        assert ((await self.result())["state"], await self.tree("/to/box")) == ("failed", {"/moved": 0o700})

    async def test_each_entry_is_logged(self):
        events = []
        globalLogPublisher.addObserver(events.append)
        self.addCleanup(globalLogPublisher.removeObserver, events.append)
        await self.copy("/from/file", "/missing")
        logged = [(each["source"], each["path"], each["status"]) for each in events if each.get("method") == "COPY"]
        assert logged == [("/from/file", "/to/file", 201), ("/missing", "/to/missing", 404)]

    async def test_concurrent_starts_keep_the_limit(self):
        self.store.steps.hold("CreateFile")
        orders = ({"source": "/from/file", "name": f"{n}"} for n in range(2 * background.MAX_RUNNING))
        answers = await gatherResults([Deferred.fromCoroutine(self.start(each)) for each in orders])
        self.store.steps.release("CreateFile")
        assert [each.status for each in answers].count(202) == background.MAX_RUNNING

    async def test_an_append_key_removes_only_the_copies_of_such_keys(self):
        key = ALICE.with_key(None, Level.APPEND, "/")
        for principal, status in ((ALICE, 403), (key, 204)):
            copy = await self.copy("/missing", principal=principal)
            assert (await self.send("DELETE", f"/v1/copies/{copy['id']}", principal=key)).status == status

    async def test_a_destination_that_moves_is_not_created_again(self):
        await self.patch("/to", {"mode": "0700"})
        await self.held("/from/box", "/from/file")
        await self.patch("/to", {"name": "moved"})
        self.store.steps.release("CreateFile")
        assert (await self.result())["skipped"] == 2
        assert ((await self.get("/to")).status, await self.tree("/moved")) == (404, {})

    async def test_with_only_append_a_directory_is_copied_in_place(self):
        key = ALICE.with_key(None, Level.APPEND, "/")
        assert (await self.copy("/from/box", principal=key))["state"] == "done"
        assert await self.tree("/to/box") == await self.tree("/from/box")
        self.store.steps.fail("CreateFile", None, QuotaExceeded("the quota is used up"))
        copy = await self.copy({"source": "/from/box", "name": "part"}, principal=key)
        assert copy["problems"][0]["message"].endswith("the copy at /to/part is incomplete")

    async def test_progress_and_stop(self):
        self.store.steps.hold("applied CreateDirectory")
        copy = (await self.start("/from/file", "/from/box")).json()
        await self.store.steps.arrival("applied CreateDirectory")
        self.store.steps.hold("CreateFile")
        self.store.steps.release("applied CreateDirectory")
        await self.store.steps.arrival("CreateFile")
        await self.advance(background.SAVE_INTERVAL_SECONDS)
        (running,) = await self.copies()
        assert [running[name] for name in ("state", "files", "current")] == ["running", 1, "/to/box"]
        assert (await self.send("DELETE", f"/v1/copies/{copy['id']}")).status == 204
        await self.advance(background.SAVE_INTERVAL_SECONDS)
        self.store.steps.release("CreateFile")
        await self.filesystem.wait_for_background_tasks()
        assert (await self.copies(), list(await self.tree())) == ([], ["/file"])

    async def test_shutdown(self):
        await self.held("/from/box")
        self.filesystem.copies.stop()
        self.store.steps.release("CreateFile")
        assert ((await self.result())["state"], await self.tree()) == ("interrupted", {})

    async def stopped_at(self, step):
        """Shut down while a directory copy is at a step, and return the paths that it leaves."""
        self.store.steps.hold(step)
        arrival = self.store.steps.arrival(step)
        await self.start("/from/box")
        await arrival
        await self.idle()
        self.filesystem.copies.stop()
        await self.idle()
        self.store.steps.release(step)
        assert (await self.result())["state"] == "interrupted"
        assert await copy_leases(self.store) == {}
        return [each.path for each in (await self.filesystem.session(ALICE).list_page("/to")).entries]

    async def test_shutdown_while_the_lease_is_recorded(self):
        assert await self.stopped_at("applied NoteCopy") == []

    async def test_shutdown_while_the_temporary_directory_is_created(self):
        assert await self.stopped_at("CreateDirectory") == []

    async def test_shutdown_while_the_temporary_directory_is_removed(self):
        self.store.steps.fail("Move", PeerUnavailable("no answer"))
        assert await self.stopped_at("Remove") == []

    async def test_a_copy_whose_process_is_silent_counts_as_interrupted(self):
        await self.held("/from/box")
        later = self.make_filesystem(now=lambda: self.now() + int(background.SILENCE_SECONDS + 1) * 1_000_000)
        assert [each.state for each in await later.copies.list(ALICE)] == ["interrupted"]
        self.store.steps.release("CreateFile")

    async def test_only_the_user_sees_and_removes_a_copy(self):
        target = f"/v1/copies/{(await self.copy('/from/file'))['id']}"
        for other in (BOB, ADMIN, Principal("ali"), ALICE.with_key(None, Level.MANAGE, "/to")):
            assert (await self.copies(other), (await self.send("DELETE", target, principal=other)).status) == (
                [],
                404,
            )
        reader = ALICE.with_key(None, Level.READ, "/")
        assert (await self.send("DELETE", target, principal=reader)).status == 403
        assert (await self.start("/from/file", principal=reader)).status == 403
        await self.filesystem.copies.remove_all("alice")
        assert await self.copies() == []

    async def test_limits(self):
        TestCase.patch(self, background, "MAX_KEPT", 2)
        TestCase.patch(self, background, "MAX_RUNNING", 1)
        await self.copy("/missing")
        await self.copy("/from/file")
        await self.held("/from/box")
        assert [each["state"] for each in await self.copies()] == ["failed", "running"]
        assert (await self.start("/from/file")).status == 409
        self.store.steps.release("CreateFile")

    async def test_invalid_requests(self):
        await self.patch("/from", {"mode": "0700"})
        for status, entries, fields in (
            (400, [], {}),
            (400, ["relative"], {}),
            (400, ["/"], {}),
            (400, ["/from/box"], {"jobs": 0}),
            (400, [{"source": "/from/file", "name": "../x"}], {}),
            (400, ["/from/box"], {"directory": "/from/file"}),
            (404, ["/from/file"], {"directory": "/missing"}),
            (403, ["/to"], {"directory": "/from", "principal": BOB}),
        ):
            assert (await self.start(*entries, **fields)).status == status, (entries, fields)
        assert await self.copies() == await self.copies(BOB) == []

    async def test_a_copy_in_place_reports_an_unreadable_directory(self):
        await self.patch("/from/box/sub", {"mode": "0700"})
        copy = await self.copy("/from/box", principal=BOB, in_place=True)
        assert [(each["path"], each["status"]) for each in copy["problems"]] == [("/from/box/sub", 403)]
        assert list(await self.tree()) == ["/box", "/box/a"]
