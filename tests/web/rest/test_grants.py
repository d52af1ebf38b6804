"""The routes for grants and public directories, and the headers that set a mode or mtime during a write."""

import io
from functools import partial
from unittest import mock
from zipfile import ZipFile

from msgspec.structs import replace

from callfs.fs.changes.feed import ChangeFeed
from callfs.fs.feed_entries import latest_cursor
from callfs.fs.session import Session
from callfs.metadata.commands import WriteRecords
from callfs.metadata.decisions.namespace.grants import SHARED, SetAccess
from callfs.model import Level, Principal
from tests.support.engine import ADMIN, ALICE, BOB
from tests.support.routes import NOBODY, RouteCase

RITA = Principal("rita", is_restricted=True, groups=("oidc:team",))
TEAM = "group:oidc:team"


class GrantCase(RouteCase):
    def grant(self, path, subject, level, principal=ALICE):
        return self.send("PATCH", f"/v1/grants{path}", {"grants": {subject: level}}, principal=principal)

    async def chmod(self, path, mode, principal=ALICE):
        assert (await self.send("PATCH", f"/v1/files{path}", {"mode": mode}, principal=principal)).status == 200


class TestGrants(GrantCase):
    async def test_a_link_works_under_a_grant_from_a_clock_that_is_ahead(self):
        await self.put("/a/file")
        await self.chmod("/a", "0700")
        later = self.filesystem.context.now() + 5_000_000
        await self.store.apply(SetAccess(at=later, principal=ALICE, path="/a", grants={"user:bob": Level.READ}))
        link = await self.filesystem.links.issue(BOB, "/a/file", 60)
        assert (await self.filesystem.links.find(link.token)).inode.path == "/a/file"

    async def test_the_explanation(self):
        await self.put("/a/b/c/file")
        await self.grant("/a", TEAM, "write")
        await self.chmod("/a/b", "0700")
        await self.grant("/a/b/c", TEAM, "read")
        found = (await self.send("GET", "/v1/grants/a/b/c/file", principal=RITA)).json()
        private = {"path": "/a/b", "owner": "alice"}
        assert (found["level"], found["owner_level"], found["others_level"]) == ("read", "manage", "none")
        assert found["private"] == [private]
        assert found["reasons"] == [
            "restricted, so only grants count",
            f"{TEAM} has write on /a, but /a/b is private to alice",
            f"{TEAM} has read on /a/b/c",
        ]
        assert [tuple(each.values()) for each in found["grants"]] == [
            (TEAM, "write", "/a", private),
            ("user:alice", "manage", "/a", None),
            (TEAM, "read", "/a/b/c", None),
        ]
        of_bob = (await self.send("GET", "/v1/grants/a/b/c/file?user=bob")).json()
        assert (of_bob["level"], of_bob["reasons"]) == ("none", ["/a/b is private to alice"])
        shared = (await self.send("GET", "/v1/shared", principal=RITA)).json()["items"]
        assert [(each["path"], each["level"]) for each in shared] == [("/a", "write"), ("/a/b/c", "read")]

    async def test_who_has_the_access_of_other_users(self):
        await self.put("/a/file")
        await self.grant("/a", TEAM, "read")
        for principal in (BOB, ALICE, RITA, ADMIN):
            found = (await self.send("GET", "/v1/grants/a", principal=principal)).json()
            assert found["has_access_as_other"] is (principal is BOB)
        await self.grant("/a", "user:bob", "read")
        await self.chmod("/a", "0700")
        assert (await self.send("GET", "/v1/grants/a", principal=BOB)).json()["has_access_as_other"] is False

    async def test_grants_that_do_not_concern_the_caller_are_hidden(self):
        await self.put("/a/b/file")
        await self.grant("/a", "user:bob", "read")
        await self.chmod("/a/b", "0700")
        await self.grant("/a/b", TEAM, "read")
        assert b"user:bob" not in (await self.send("GET", "/v1/grants/a/b", principal=RITA)).body
        assert (await self.send("GET", "/v1/shared?user=bob", principal=RITA)).status == 403
        assert (await self.send("GET", "/v1/shared?user=bob", principal=ADMIN)).json()["items"][0]["path"] == "/a"

    async def test_a_key_does_not_list_shares_outside_its_path(self):
        for name in "ab":
            await self.put(f"/{name}/file")
            await self.grant(f"/{name}", TEAM, "read")
        shared = (await self.send("GET", "/v1/shared", principal=replace(RITA, scope="/b"))).json()["items"]
        assert [each["path"] for each in shared] == ["/b"]

    async def test_bad_requests_change_nothing(self):
        await self.put("/a/file")
        for path, subject, level, status, text in (
            ("/a", "user:nobody", "read", 400, "there is no user 'nobody'"),
            ("/a", "group:nobody", "read", 400, "callfs group add"),
            ("/a", "bob", "read", 400, "user:NAME"),
            ("/a", "user:bob", "all", 400, "read, append, write or manage"),
            ("/a", "anyone", "write", 400, "only be granted read"),
            ("/a/file", "user:bob", "read", 400, "grants belong to a directory"),
            ("/missing", "user:bob", "read", 404, "does not exist"),
        ):
            answer = await self.grant(path, subject, level, ADMIN)
            assert (answer.status, text in answer.json()["message"]) == (status, True), answer.body
            assert answer.json().get("unknown_subject", False) is (subject not in ("user:bob", "anyone"))
        assert (await self.send("GET", "/v1/grants/a")).json()["grants"] == []

    async def test_only_managers_learn_which_names_exist(self):
        await self.put("/a/file")
        answers = [await self.grant("/a", subject, "read", BOB) for subject in ("user:alice", "user:nobody")]
        assert {(each.status, each.body) for each in answers} == {(403, answers[0].body)}

    async def test_an_owner_cannot_take_over_another_users_file(self):
        await self.filesystem.session(ALICE).create_directory("/a")
        await self.filesystem.session(ALICE).create_directory("/shared")
        await self.put("/a/deep/file", principal=BOB)
        assert b"entries of other users" in (await self.grant("/a", "user:alice", "write")).body
        assert (await self.grant("/shared", TEAM, "read")).status == 200
        assert (await self.send("PATCH", "/v1/files/a", {"destination": "/shared/a"})).status == 403
        assert (await self.send("PATCH", "/v1/files/a", {"destination": "/b"})).status == 200

    async def test_a_subject_has_a_limited_number_of_grants(self):
        await self.filesystem.session(ALICE).create_directory("/a")
        writes = tuple(SHARED.create(f"user:bob\x01{number:032}", True) for number in range(1000))
        await self.store.apply(WriteRecords(at=0, lock="test", writes=writes))
        assert b"already has grants on 1000" in (await self.grant("/a", "user:bob", "read")).body
        assert (await self.grant("/a", "user:bob", "read", ADMIN)).status == 200


class TestCopies(GrantCase):
    async def test_a_copy_of_a_private_file_has_its_mode(self):
        await self.put("/file")
        await self.chmod("/file", "0640")
        assert (await self.send("PUT", "/v1/files/copy?copy_from=/file", b"")).status == 201
        assert (await self.store.get("/copy")).mode == 0o640


class TestFeed(GrantCase):
    async def events(self, cursor, principal=RITA, path="/"):
        page = await ChangeFeed(self.store, self.clock).read(principal, path, cursor)
        return [(each.kind, each.path) for each in page.events]

    async def test_a_grant_works_below_a_private_directory_and_ends_with_an_event(self):
        await self.put("/home/shared/old")
        await self.chmod("/home", "0700")
        start = await latest_cursor(self.store)
        await self.grant("/home/shared", TEAM, "read")
        await self.put("/home/shared/new")
        await self.put("/home/secret")
        assert await self.events(start) == [("rescan", "/home/shared"), ("created", "/home/shared/new")]
        assert await self.events(start, RITA.with_key("k", scope="/home/shared/old")) == []
        cursor = await latest_cursor(self.store)
        await self.grant("/home/shared", TEAM, None)
        await self.put("/home/shared/later")
        assert await self.events(cursor) == [("deleted", "/home/shared")]

    async def test_opening_a_directory_reveals_no_earlier_names(self):
        await self.put("/share/drafts/kept")
        await self.grant("/share", TEAM, "read")
        await self.chmod("/share/drafts", "0700")
        start = await latest_cursor(self.store)
        await self.put("/share/drafts/secret")
        await self.filesystem.session(ALICE).remove("/share/drafts/secret")
        await self.chmod("/share/drafts", "0755")
        assert await self.events(start) == [("rescan", "/share/drafts")]

    async def test_a_key_cannot_watch_outside_its_path(self):
        await self.put("/other/file")
        start = await latest_cursor(self.store)
        await self.filesystem.session(ALICE).remove("/other", recursive=True)
        assert await self.events(start, ALICE.with_key(None, scope="/own"), "/other/file") == []

    async def test_a_reused_path_reveals_nothing(self):
        start = await latest_cursor(self.store)
        for directory in ("/open/d", "/closed/d"):
            await self.filesystem.session(ALICE).create_directory(directory)
            if "closed" in directory:
                await self.chmod("/closed", "0700")
                await self.grant(directory, "user:bob", "read")
            await self.put(f"{directory}/secret")
            await self.filesystem.session(ALICE).remove(directory, recursive=True)
            await self.filesystem.session(ALICE).create_directory(directory)
            await self.grant(directory, TEAM, "read")
        assert await self.events(start) == [("rescan", "/open/d"), ("rescan", "/closed/d")]
        unrestricted = Principal("dora", groups=RITA.groups)
        assert {kind for kind, _ in await self.events(start, unrestricted, "/closed/d/secret")} == {"rescan"}


class TestPublic(GrantCase):
    async def setUp(self):
        await super().setUp()
        for name in ("site/<b>.txt", "site/private", "site/sub/file", "site/z", "secret"):
            await self.put(f"/top/{name}", name.encode())
        await self.chmod("/top", "0700")
        await self.chmod("/top/site/private", "0600")
        assert (await self.grant("/top/site", "anyone", "read", ADMIN)).status == 200

    def get(self, target, method="GET", **headers):
        return self.send(method, f"/public{target}", headers=headers, principal=NOBODY)

    async def test_files(self):
        answer = await self.get("/top/site/sub/file")
        assert answer.body == b"site/sub/file"
        assert (await self.get("/top/site/sub/file", range="bytes=0-3")).body == b"site"
        assert (await self.get("/top/site/sub/file", **{"if-none-match": answer.headers["ETag"]})).status == 304
        for each in (answer, await self.get("/top/site/sub/file", "HEAD")):
            assert (each.status, "alice" in str(each.headers)) == (200, False)

    async def test_listings_omit_private_entries(self):
        names, query = [], ""
        while query is not None:
            page = (await self.get(f"/top/site?limit=1{query}")).json()
            names += [each["name"] for each in page["items"]]
            query = f"&cursor={page['next_cursor']}" if "next_cursor" in page else None
        assert names == ["<b>.txt", "sub", "z"]
        page = (await self.get("/top/site/", accept="text/html")).body.decode()
        assert 'href="/public/top/site/%3Cb%3E.txt?download=true"><bdi>&lt;b&gt;.txt' in page

    async def test_archives_omit_private_directories(self):
        await self.chmod("/top/site/sub", "0700")
        archive = ZipFile(io.BytesIO((await self.get("/top/site?archive=zip")).body))
        assert archive.namelist() == ["site/", "site/<b>.txt", "site/z"]

    async def test_everything_else_looks_missing(self):
        for path in ("/", "/top", "/top/secret", "/top/site/private", "/top/site/missing", "/top/site/z/"):
            for method in ("GET", "HEAD"):
                assert (await self.get(path, method)).status == 404, path
        await self.grant("/top/site", "anyone", None)
        assert (await self.get("/top/site/z")).status == 404

    async def test_other_users_cannot_publish(self):
        await self.chmod("/top", "0755")
        assert (await self.send("PUT", "/v1/files/top/site/sub/new", b"x", principal=BOB)).status == 403
        assert (await self.send("PUT", "/v1/files/top/new", b"x", principal=BOB)).status == 201


class TestInitialAttributes(GrantCase):
    async def test_an_append_key_sets_them_on_new_entries(self):
        key = ALICE.with_key(None, Level.APPEND)
        mode, mtime = {"x-callfs-create-mode": "0600"}, {"x-callfs-set-mtime": "1970-01-01T00:00:01Z"}
        assert (await self.send("PUT", "/v1/files/file", b"x", mode | mtime, key)).status == 201
        assert (await self.send("POST", "/v1/files/directory/", b"", mode, key)).status == 201
        file, directory = [await self.filesystem.session(ALICE).stat(path) for path in ("/file", "/directory")]
        assert (file.mode, file.mtime, directory.mode) == (0o600, 1_000_000, 0o600)

    async def test_the_response_confirms_only_an_mtime_that_was_set(self):
        mtime = {"x-callfs-set-mtime": "1970-01-01T00:00:01Z"}
        response = await self.send("PUT", "/v1/files/set", b"x", mtime)
        assert response.headers["X-CallFS-MTime"] == "1970-01-01T00:00:01.000000Z"
        write = Session.write

        def without_mtime(session, path, spec, source):
            return write(session, path, replace(spec, mtime=None), source)

        with mock.patch.object(Session, "write", without_mtime):
            assert "X-CallFS-MTime" not in (await self.send("PUT", "/v1/files/lost", b"x", mtime)).headers

    async def test_they_are_refused_where_they_cannot_apply(self):
        await self.put("/file")
        for method, target, name, value in (
            ("PUT", "/new", "x-callfs-create-mode", "rw"),
            ("PUT", "/new", "x-callfs-set-mtime", "today"),
            ("PUT", "/new?copy_from=/file", "x-callfs-create-mode", "0600"),
            ("POST", "/new/", "x-callfs-set-mtime", "1970-01-01T00:00:01Z"),
        ):
            assert (await self.send(method, f"/v1/files{target}", b"", {name: value})).status == 400
        assert await self.store.get("/new") is None


class TestSubjects(GrantCase):
    async def test_a_listing_marks_shared_directories_for_their_readers(self):
        for name in ("open", "closed", "plain"):
            await self.put(f"/a/{name}/file")
        for name in ("open", "closed"):
            await self.grant(f"/a/{name}", TEAM, "read")
        await self.chmod("/a/closed", "0700")
        for principal, query, names in (
            (ALICE, "", []),
            (ALICE, "?actions=true", ["closed", "open"]),
            (BOB, "?actions=true", ["open"]),
        ):
            items = (await self.send("GET", f"/v1/directories/a{query}", principal=principal)).json()["items"]
            assert [each["name"] for each in items if "is_shared" in each] == names

    async def test_a_restricted_user_gets_only_their_associates(self):
        accounts = self.filesystem.accounts
        for name, groups, is_disabled in (
            ("rita", ("oidc:team",), False),
            ("mate", ("oidc:team", "oidc:other"), False),
            ("former", ("oidc:team",), True),
            ("guest", (), False),
            ("stranger", ("oidc:other",), False),
        ):
            await accounts.add(name, partial(replace, groups=groups, is_disabled=is_disabled))
        await self.put("/a/file")
        for subject in ("user:rita", "user:guest"):
            await self.grant("/a", subject, "read")
        assert (await self.send("GET", "/v1/subjects/a", principal=RITA)).status == 403
        found = (await self.send("GET", "/v1/subjects/home/rita", principal=RITA)).json()
        assert found == {"users": ["alice", "guest", "mate"], "groups": ["oidc:team"]}
        found = (await self.send("GET", "/v1/subjects/a")).json()
        assert {"rita", "stranger"} <= set(found["users"])
        assert found["groups"] == ["oidc:other", "oidc:team"]
        limited = (await self.send("GET", "/v1/subjects/a", principal=replace(ALICE, scope="/a"))).json()
        assert limited == {"users": ["guest", "rita"], "groups": []}


class TestMembers(GrantCase):
    async def setUp(self):
        await super().setUp()
        for name, groups in (("rita", RITA.groups), ("mate", RITA.groups), ("stranger", ())):
            await self.filesystem.accounts.add(name, partial(replace, groups=groups, is_restricted=True))
        await self.put("/team/open")
        await self.grant("/team", TEAM, "write")
        await self.put("/team/presents/list", principal=RITA)
        await self.chmod("/team/presents", "0700", RITA)

    async def test_a_public_share_does_not_reveal_its_members(self):
        await self.grant("/team", "anyone", "read", ADMIN)
        stranger = Principal("stranger", is_restricted=True)
        found = await self.send("GET", "/v1/subjects/home/stranger", principal=stranger)
        assert found.json() == {"users": [], "groups": []}

    async def test_earlier_grantees_are_offered(self):
        await self.put("/home/rita/project/a", principal=RITA)
        offered = partial(self.send, "GET", "/v1/subjects/home/rita", principal=RITA)
        assert "stranger" not in (await offered()).json()["users"]
        await self.grant("/home/rita/project", "user:stranger", "read", RITA)
        assert "stranger" in (await offered()).json()["users"]

    async def test_only_the_picker_of_a_manager_reads_all_grants(self):
        await self.put("/home/rita/a", principal=RITA)
        await self.send("PATCH", "/v1/me", {"display_name": "Rita"}, principal=RITA)
        with mock.patch.object(SHARED, "read_all", wraps=SHARED.read_all) as read_all:
            assert (await self.send("GET", "/v1/display-names", principal=RITA)).json()["display_names"]
            assert await self.filesystem.grants.below(RITA, []) == []
        assert [call for call in read_all.call_args_list if not any(call.args[1:])] == []

    async def test_a_name_is_found_in_any_case_by_those_who_can_grant_to_it(self):
        get = partial(self.send, "GET", principal=RITA)
        assert (await get("/v1/subjects/home/rita?name=Stranger")).json() == {"users": ["stranger"], "groups": []}
        assert (await get("/v1/subjects/home/rita?name=Strange")).json()["users"] == []
        assert (await get("/v1/subjects/team/presents?name=MATE")).json()["users"] == ["mate"]
        assert (await get("/v1/subjects/team/presents?name=Stranger")).json()["users"] == []
        assert (await get("/v1/subjects/team?name=Stranger")).status == 403

    async def test_the_grants_below_omit_unreadable_directories(self):
        for directory in ("/team/sub", "/team2"):
            await self.put(f"{directory}/file")
            await self.grant(directory, "user:mate", "read")
        await self.grant("/team/presents", "user:mate", "write", RITA)

        async def below(principal):
            found = await self.send("GET", "/v1/grants/team?below=user:mate", principal=principal)
            return [tuple(each.values()) for each in found.json()["grants_below"]]

        assert await below(ALICE) == [("/team/sub", "read", True)]
        assert await below(RITA) == [("/team/presents", "write", True), ("/team/sub", "read", False)]
        assert (await self.send("GET", "/v1/grants/team?below=mate")).status == 400

    async def test_an_owner_is_offered_the_members(self):
        get = partial(self.send, "GET", principal=RITA)
        assert "share" in (await get("/v1/directories/team/presents?actions=true")).json()["actions"]
        offered = (await get("/v1/subjects/team/presents")).json()
        assert offered == {"users": ["alice", "mate"], "groups": []}
        assert (await self.grant("/team/presents", "user:mate", "write", RITA)).json()["may_share"]

    async def test_the_private_entries_of_a_directory_link(self):
        order = {"path": "/team", "kind": "download", "expiry_seconds": 60, "max_uses": 0}
        generate = partial(self.send, "POST", "/v1/links/generate", principal=RITA)
        for option, is_shown in ((None, False), (False, False), (True, True)):
            await self.advance(60)
            url = "/download/" + (await generate(order | {"include_private": option})).json()["token"]
            assert (await self.send("GET", f"{url}/presents/list", principal=NOBODY)).status == (
                200 if is_shown else 404
            )
            for suffix in ("", "/"):  # the archive and the listing
                body = (await self.send("GET", url + suffix, principal=NOBODY)).body
                assert (b"open" in body, b"presents" in body) == (True, is_shown)
            assert (
                len((await self.send("GET", "/v1/grants/team/presents", principal=RITA)).json()["links"])
                == is_shown
            )
            (link,) = (await self.send("GET", "/v1/links", principal=RITA)).json()["links"]
            assert link["include_private"] is is_shown
            await self.send("DELETE", f"/v1/links/{link['id']}", principal=RITA)
        for other in ({"kind": "upload"}, {"path": "/team/open"}):
            await self.advance(60)
            assert (await generate(order | other | {"include_private": False})).status == 400
