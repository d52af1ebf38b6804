"""Tags, user metadata and search."""

from twisted.trial.unittest import TestCase

from callfs.fs import search
from tests.support.engine import ALICE, BOB
from tests.support.routes import RouteCase

LABELS = {"x-callfs-tags": "city=K%C3%B6ln&empty&a+b=c%26d", "x-callfs-meta-order": "47 11"}
SHOWN = {"X-CallFS-Tags": "a%20b=c%26d&city=K%C3%B6ln&empty=", "X-CallFS-Meta-order": "47 11"}


class TestUserAttributes(RouteCase):
    async def shown(self, path):
        headers = (await self.send("HEAD", f"/v1/files{path}")).headers
        return {
            name: value for name, value in headers.items() if name.startswith(("X-CallFS-Tags", "X-CallFS-Meta"))
        }

    async def test_they_belong_to_the_content(self):
        assert (await self.send("PUT", "/v1/files/f", b"x", LABELS)).status == 201
        await self.send("POST", "/v1/files/copy?copy_from=/f")
        await self.send("PATCH", "/v1/files/copy", {"name": "moved"})
        assert await self.shown("/f") == await self.shown("/moved") == SHOWN
        await self.send("PUT", "/v1/files/f", b"y")
        assert await self.shown("/f") == {}

    async def test_patch_changes_single_keys(self):
        await self.send("PUT", "/v1/files/f", b"x", LABELS)
        change = {"tags": {"city": None, "a b": None, "new": "1"}, "metadata": {"Order": None, "B": ""}}
        assert (await self.send("PATCH", "/v1/files/f", change, principal=BOB)).status == 403
        assert (await self.send("PATCH", "/v1/files/f", change)).status == 200
        assert await self.shown("/f") == {"X-CallFS-Tags": "empty=&new=1", "X-CallFS-Meta-b": ""}

    async def test_revalidation_updates_them(self):
        etag = (await self.send("PUT", "/v1/files/f", b"x", LABELS)).headers["ETag"]
        await self.send(
            "PATCH", "/v1/files/f", {"tags": dict.fromkeys(("city", "a b", "empty")), "metadata": {"order": "1"}}
        )
        answer = await self.send("GET", "/v1/files/f", headers={"if-none-match": etag})
        assert (answer.status, answer.headers["X-CallFS-Tags"], answer.headers["X-CallFS-Meta-order"]) == (
            304,
            "",
            "1",
        )

    async def test_invalid_input_changes_nothing(self):
        await self.send("PUT", "/v1/files/d/f", b"x", LABELS)
        for headers in (
            {"x-callfs-tags": "&".join(map(str, range(11)))},
            *({"x-callfs-tags": text} for text in ("a&a", "=1", "a=%FF", "a=%0A", "a=1,2", "a%3Db", "k" * 129)),
            {"x-callfs-tags": f"a={'%E2%82%AC' * 250}&b={'%E2%82%AC' * 250}"},
            {"x-callfs-meta-a": "x" * 2048},
            {"x-callfs-meta-a": "é"},
            {"x-callfs-meta-": "x"},
        ):
            assert (await self.send("PUT", "/v1/files/d/f", b"new", headers)).code == "BAD_REQUEST", headers
        for change in (
            {"tags": dict.fromkeys("12345678", "")},
            {"metadata": {"more": "x" * 2040}},
            {"metadata": {"a": "x\r\nSet-Cookie: 1"}},
            {"metadata": {"a": "1", "A": "2"}},
            {"tags": ["a"]},
            {"headers": {":tag:a": "=1"}},
        ):
            assert (await self.send("PATCH", "/v1/files/d/f", change)).code == "BAD_REQUEST", change
        assert (await self.send("PATCH", "/v1/files/d", {"tags": {"a": ""}})).code == "BAD_REQUEST"
        for target in ("/v1/files/e/", "/v1/files/g?copy_from=/d/f"):
            assert (await self.send("POST", target, headers=LABELS)).code == "BAD_REQUEST"
        assert (await self.shown("/d/f"), (await self.get("/d/f")).body) == (SHOWN, b"x")

    async def test_links_do_not_reveal_them(self):
        await self.send("PUT", "/v1/files/f", b"x", LABELS)
        link = (await self.send("POST", "/v1/links/generate", {"path": "/f", "expiry_seconds": 60})).json()
        answer = await self.send("GET", f"/download/{link['token']}")
        assert answer.body == b"x"
        assert answer.headers.keys().isdisjoint(SHOWN)

    async def test_a_write_refuses_the_names_of_filters(self):
        for query in ("name=f", "type=text", "tag=1"):
            answer = await self.send("PUT", f"/v1/files/f?{query}", b"x")
            assert (answer.status, "GET /v1/search" in answer.json()["message"]) == (400, True)


class TestSearch(RouteCase):
    async def setUp(self):
        await super().setUp()
        for name, size, day, tags in (
            ("a.JPG", 1, 1, "red=1"),
            ("sub/b.jpg", 5, 2, "red=2&blue"),
            ("sub/u%CC%88ber.txt", 9, 3, "Ko%CC%88ln"),
        ):
            await self.send("PUT", f"/v1/files/d/{name}", bytes(size), {"x-callfs-tags": tags})
            await self.send("PATCH", f"/v1/files/d/{name}", {"mtime": f"2020-01-0{day}T00:00:00Z"})
        await self.send("PUT", "/v1/files/outside.jpg", b"x")

    async def found(self, query, principal=ALICE):
        answer = await self.send("GET", f"/v1/search/d?{query}", principal=principal)
        assert "next_cursor" not in answer.json()
        return "".join(item["name"][0] for item in answer.json()["items"])

    async def test_filters(self):
        expected = {
            "": "asbu",
            "name=*.jpg": "ab",
            "name=jpg": "",
            "name=%C3%9C*": "u",
            "name=[ab].???": "ab",
            "name=*.%7BJPG,txt%7D": "abu",
            "name=[[:upper:]].jpg": "ab",
            "name=[^a].jpg": "b",
            "name=uber*": "",
            "name=uber*&ignore_accents=true": "u",
            "name=uber*&ignore_accents=false": "",
            "words=TXT+uber": "u",
            "words=b&name=*.jpg": "b",
            "words=*": "",
            "words=sub+jpg": "",
            "words=%22jpg%22": "",
            "query=sub+%22jpg%22": "b",
            "query=sub+.&words=txt": "u",
            "type=directory": "s",
            "min_size=5": "bu",
            "max_size=5": "ab",
            "type=file&modified_after=2020-01-02": "bu",
            "modified_after=2019-01-01&modified_before=2020-01-02T01:00:00+01:00": "a",
            "tag=red": "ab",
            "tag=red=2": "b",
            "tag=red=": "",
            "tag=blue&tag=red": "b",
            "tag=red,blue=": "b",
            "tag=K%C3%B6ln": "u",
        }
        assert {query: await self.found(query) for query in expected} == expected

    async def test_invalid_filters(self):
        for query in (
            "nmae=a",
            "name=",
            "name=a/b",
            "name=*.jpg%0D",
            "name=*.%7Bjpg,png",
            "name=[[:letter:]]*",
            "ignore_accents=true",
            "name=a&ignore_accents=perhaps",
            "query=%22+%22",
            "query=" + "a" * 256,
            "query=" + "+".join(map(str, range(33))),
            "words=",
            "words=+%CC%81",
            "words=" + "a" * 256,
            "type=f",
            "min_size=-1",
            "modified_after=today",
            "tag=",
            "limit=0",
            "cursor=x",
        ):
            assert (await self.send("GET", f"/v1/search/d?{query}")).code == "BAD_REQUEST", query
        assert (await self.send("GET", "/v1/search/missing")).status == 404
        assert (await self.send("GET", "/v1/search/d/a.JPG")).code == "NOT_A_DIRECTORY"

    async def test_permissions(self):
        await self.send("PATCH", "/v1/files/d/a.JPG", {"mode": "0600"})
        await self.send("PATCH", "/v1/files/d/sub", {"mode": "0700"})
        assert (await self.found("tag=red"), await self.found("tag=red", BOB)) == ("ab", "")
        items = (await self.send("GET", "/v1/search/d", principal=BOB)).json()["items"]
        assert [(item["name"], item["tags"]) for item in items] == [("a.JPG", {}), ("sub", {})]

    async def test_pages(self):
        """Each request does limited work, and the pages together have every match once."""
        for examined, query, expected in (
            (2, "name=*.txt", [0, 1]),
            (100, "limit=1", [1] * 4),
            (100, "limit=3", [3, 1]),
        ):
            TestCase.patch(self, search, "MAX_EXAMINED", examined)
            pages, cursor = [], ""
            while cursor is not None:
                page = (await self.send("GET", f"/v1/search/d?{query}{cursor}")).json()
                pages.append([item["path"] for item in page["items"]])
                cursor = f"&cursor={page['next_cursor']}" if "next_cursor" in page else None
            assert [len(page) for page in pages] == expected
            assert len({path for page in pages for path in page}) == sum(expected)
