"""The preview of who gains and loses access, and the same report in the response to a move."""

from itertools import product
from unittest import mock

from msgspec.structs import replace

from callfs.fs.grants import change_grants
from callfs.fs.types import MoveRequest
from callfs.model import Level, Principal
from tests.support.engine import ADMIN, ALICE, BOB
from tests.support.routes import RouteCase

NOTHING = {"gains": [], "loses": [], "links_ended": 0, "private": [], "needs_manage": []}
WITNESSES = {
    "group:team": Principal("rita", is_restricted=True, groups=("team",)),
    "others": Principal("otto"),
    "user:bob": replace(BOB, is_restricted=True),
}


def subjects(readers):
    return [each["subject"] for each in readers]


class TestPreviews(RouteCase):
    async def setUp(self):
        await super().setUp()
        await self.directory("/team", ADMIN, "user:alice", "user:bob", "group:team")
        await self.directory("/own", ALICE)
        await self.filesystem.session(ALICE).create_directory("/open")

    async def directory(self, path, owner, *writers):
        await self.filesystem.session(owner).create_directory(path, mode=0o700)
        await change_grants(self.filesystem.context, ADMIN, path, dict.fromkeys(writers, Level.WRITE))

    async def link(self, path, principal=ALICE):
        await self.advance(1)
        order = {"path": path, "expiry_seconds": 600, "kind": "download"}
        assert (await self.send("POST", "/v1/links/generate", order, principal=principal)).status == 201
        return {"subject": "link", "path": path, "created_by": principal.user}

    async def preview(self, operation, directory, *sources, principal=ALICE, overwrite=False, **options):
        entries = [{"source": each, "overwrite": overwrite} for each in sources]
        order = {"operation": operation, "directory": directory, "entries": entries, **options}
        answer = await self.send("POST", "/v1/readers/preview", order, principal=principal)
        return answer.json() if answer.status == 200 else answer.status

    async def readers(self, path):
        return {
            subject
            for subject, witness in WITNESSES.items()
            if (await self.send("HEAD", f"/v1/files{path}", principal=witness)).status == 200
        }

    async def check_against_the_operations(self):
        routes = (("/own", "/team"), ("/team", "/open"), ("/open", "/team"))
        cases = product(("move", "copy", "share"), routes, (0o644, 0o600), (None, 0o644, 0o600))
        for number, case in enumerate(cases):
            verb, (origin, directory), mode, replaced_mode = case
            source, path = f"{origin}/{number}", f"{directory}/{number}"
            await self.put(source, mode=mode)
            if replaced_mode is not None:
                await self.put(path, mode=replaced_mode)
            of_source, former = await self.readers(source), await self.readers(path)
            if verb == "move":
                former |= of_source
                preview = await self.preview("move", directory, source, overwrite=True)
                moved = await self.patch(source, {"destination": path, "overwrite": True})
                assert moved.json() == {"path": path} | {
                    each: preview[each] for each in ("gains", "loses") if preview[each]
                }
            else:
                share = verb == "share"
                preview = await self.preview("copy", directory, source, overwrite=True, share=share)
                order = {"directory": directory, "entries": [{"source": source, "overwrite": True}], "share": share}
                await self.send("POST", "/v1/copies", order, {"X-CallFS-Readers": "source"})
                await self.filesystem.wait_for_background_tasks()
            now = await self.readers(path)
            assert subjects(preview["gains"]) == sorted(now - of_source), case
            assert subjects(preview["loses"]) == sorted(former - now), case
            assert preview["private"] == ([] if now else [source]), case

    async def test_it_is_true(self):
        await self.check_against_the_operations()

    async def test_links(self):
        await self.put("/team/f")
        await self.link("/team/f")
        of_bob, of_root, of_folder = (
            await self.link("/team/f", BOB),
            await self.link("/team/f", ADMIN),
            await self.link("/own"),
        )
        preview = await self.preview("move", "/own", "/team/f")
        assert preview["gains"] == [of_folder]
        assert preview["loses"] == [{"subject": "group:team"}, of_bob, of_root, {"subject": "user:bob"}]
        assert (await self.preview("make_private", None, "/team/f"))["loses"] == preview["loses"]
        moved = (await self.patch("/team/f", {"destination": "/own/new/f", "create_parents": True})).json()
        assert (moved["gains"], moved["loses"]) == (preview["gains"], preview["loses"])
        left = (await self.send("GET", "/v1/grants/own/new/f")).json()["links"]
        assert [each["created_by"] for each in left] == ["alice", "alice"]

    async def test_the_link_of_a_replaced_file_passes(self):
        for path in ("/own/f", "/own/d/f"):
            await self.put(path)
        link = await self.link("/own/f")
        assert await self.preview("move", "/own", "/own/d/f") == NOTHING
        assert await self.preview("copy", "/own", "/own/d/f", overwrite=True) == NOTHING | {"gains": [link]}
        assert await self.preview("move", "/own", "/own/d/f", overwrite=True) == NOTHING | {"gains": [link]}

    async def test_a_public_directory(self):
        await self.put("/team/f")
        await change_grants(self.filesystem.context, ADMIN, "/open", {"anyone": Level.READ})
        preview = await self.preview("move", "/open", "/team/f")
        assert (subjects(preview["gains"]), preview["loses"]) == (["anyone", "others"], [])

    async def test_moving_out_needs_manage(self):
        for path, owner in (
            ("/team/mine/a", ALICE),
            ("/team/mixed/a", ALICE),
            ("/team/mixed/b", BOB),
            ("/team/his", BOB),
        ):
            await self.put(path, principal=owner)
        sources = ("/team/mine", "/team/mixed", "/team/his")
        assert (await self.preview("move", "/own", *sources))["needs_manage"] == ["/team/mixed", "/team/his"]

    async def test_an_unreadable_entry_reveals_only_its_owner(self):
        await self.directory("/team/his", BOB, "user:secret")
        await self.put("/team/his/f", principal=BOB)
        await self.link("/team/his", BOB)
        assert subjects((await self.preview("move", "/own", "/team/his"))["loses"]) == ["user:bob"]
        assert await self.preview("move", "/own", "/team/his/f", "/team/his/missing") == NOTHING
        assert await self.preview("copy", "/own", "/team/his", "/team/his/f") == NOTHING
        assert await self.preview("make_private", None, "/team/his", "/team/his/f") == NOTHING
        assert await self.preview("move", "/team/his", "/open") == 403
        into_it = MoveRequest(source="/open", destination="/team/his/open")
        assert not (await self.filesystem.previews.of_move(ALICE, into_it)).gains
        await self.put("/own/his")
        assert (await self.preview("move", "/team", "/own/his", overwrite=True))["links_ended"] == 0

    async def test_an_impossible_move_reveals_nothing(self):
        await self.directory("/his", BOB)
        await change_grants(self.filesystem.context, ADMIN, "/his", {"user:alice": Level.READ})
        await self.directory("/his/secret", BOB)
        assert await self.preview("move", "/own", "/his/secret") == NOTHING
        for path in ("/own/f", "/open/f"):
            await self.put(path)
        below_a_file = MoveRequest(source="/own/f", destination="/open/f/f")
        assert not (await self.filesystem.previews.of_move(ALICE, below_a_file)).gains

    async def test_a_colleagues_link_survives_a_move_within_their_reach(self):
        await self.put("/team/d/f")
        await self.link("/team/d/f", BOB)
        assert await self.preview("move", "/team", "/team/d/f") == NOTHING

    async def test_a_key_sees_nothing_outside_its_path(self):
        await self.put("/team/f")
        key = replace(ALICE, scope="/own")
        assert await self.preview("move", "/own", "/team/f", principal=key) == NOTHING
        assert await self.preview("move", "/team", "/own", principal=key) == 403

    async def test_a_blocked_grant_is_not_named(self):
        await self.directory("/his", BOB, "user:secret")
        await self.directory("/his/out", BOB, "user:alice")
        await change_grants(self.filesystem.context, ADMIN, "/his/out", {"anyone": Level.READ})
        await self.put("/own/f")
        assert subjects((await self.preview("move", "/his/out", "/own/f"))["gains"]) == [
            "anyone",
            "others",
            "user:bob",
        ]

    async def test_a_rename_is_not_previewed(self):
        await self.put("/team/f")
        with mock.patch.object(self.filesystem, "previews", None):
            assert (await self.patch("/team/f", {"name": "g"})).json() == {"path": "/team/g"}

    async def test_a_private_file_that_is_renamed_over_a_shared_one(self):
        await self.put("/team/doc")
        await self.put("/team/secret", mode=0o600)
        moved = (await self.patch("/team/secret", {"name": "doc", "overwrite": True})).json()
        assert (subjects(moved["loses"]), await self.readers("/team/doc")) == (["group:team", "user:bob"], set())

    async def test_invalid_requests(self):
        for arguments in (
            ("move", None, "/own"),
            ("make_private", "/team", "/own"),
            ("move", "/team", "/"),
            ("copy", "/team", "own"),
        ):
            assert await self.preview(*arguments) == 400
        assert await self.preview("move", "/team", "/own", share=True) == 400

    async def test_a_move_within_a_private_directory_does_not_affect_its_owner(self):
        await self.directory("/his", BOB, "user:alice")
        await self.put("/his/d/f")
        assert await self.preview("move", "/his", "/his/d/f") == NOTHING
