"""A search equals a filtered recursive listing, for any criteria, page size and reader."""

import random
import unicodedata
from contextlib import suppress
from dataclasses import replace

from callfs import paths
from callfs.errors import CallFSError
from callfs.fs import recent, search
from callfs.fs.search import Criteria
from callfs.metadata.decisions.namespace.grants import SetAccess
from callfs.metadata.sql import search as sql_search
from callfs.model import InodeType, Level, Principal
from tests.contract.history_model import set_history
from tests.contract.metadata_base import StoreTests
from tests.contract.metadata_keys import ADMIN, ALICE, BOB, filesystem_over
from tests.support import words
from tests.tiers import sized

_NAMES = ("a", "a-", "a-b", "a.b", "a0", "A b", "b", "\u00e9", "\U0010ffff")
_NFD = unicodedata.normalize("NFD", "Résumé")
_KOREAN = unicodedata.normalize("NFD", "한글")
_DOTLESS = "\u0131\u015f\u0131k"
_PATTERNS = {
    # pattern: the matches, and the further matches if accents are ignored
    "RÉSUMÉ": ({"Résumé", _NFD}, {"resume"}),
    _NFD: ({"Résumé", _NFD}, {"resume"}),
    "r?sum?": ({"Résumé", _NFD, "resume"}, set()),
    "*[eè]": ({"resume", "Straße", "STRASSE"}, {"Résumé", _NFD}),
    "strasse": ({"STRASSE"}, {"Straße"}),
    "stra?e": ({"Straße"}, set()),
    "*[!é]sume": ({"resume"}, set()),
    "*ẞ*": ({"Straße"}, {"STRASSE"}),
    "οδος": ({"ΟΔΟΣ"}, {"Οδός"}),
    "*δοσ*": ({"ΟΔΟΣ"}, {"Οδός"}),
    "istanbul": (set(), {"İstanbul"}),
    "ISIK": (set(), {_DOTLESS}),
    "lodz": (set(), {"Łódź"}),
    "한?": ({_KOREAN}, set()),
    "か": (set(), set()),
    "100%_*": ({"100%_[x]"}, set()),
    "*[[]x]": ({"100%_[x]"}, set()),
    r"*\[x*": ({"100%_[x]"}, set()),
}


class SearchContract(StoreTests):
    search_stride = 1
    """Each reader tries every nth of the criteria. Up to 5, each of the criteria still has a reader."""

    async def pages(self, principal, directory="/", limit=1000, after="", **criteria):
        session, found = filesystem_over(self).session(principal), []
        while after is not None:
            page = await session.search(directory, Criteria(**criteria), after, limit)
            found.append((list(page.entries), after := page.after))
        return found

    async def found(self, *arguments, **criteria):
        return [inode for entries, _ in await self.pages(*arguments, **criteria) for inode in entries]

    async def grant_to_reader(self, path):
        change = SetAccess(at=self.make.tick(), principal=ADMIN, path=path, grants={"user:bob": Level.READ})
        await self.apply(change)

    async def test_search_ignores_case_and_accents(self):
        names = {name for groups in _PATTERNS.values() for group in groups for name in group} | {"が", "100ab"}
        await self.apply_all(*(self.make.create(f"/{name}") for name in names))
        for pattern, (plain, more) in _PATTERNS.items():
            for ignore_accents, expected in ((False, plain), (True, plain | more)):
                found = await self.found(ALICE, name=pattern, ignore_accents=ignore_accents)
                assert [each.path[1:] for each in found] == sorted(expected), (pattern, ignore_accents)

    async def test_search_by_words(self):
        await self.apply_all(*(self.make.create(f"/{name}") for name in words.NAMES))
        for text, expected in words.WORDS.items():
            assert {each.path[1:] for each in await self.found(ALICE, words=text)} == expected, text

    async def test_search_by_query(self):
        await self.apply_all(*(self.make.create(f"/{path}") for path in words.FILES))
        for text, expected in words.QUERIES.items():
            assert [each.path[1:] for each in await self.found(ALICE, limit=2, query=text)] == sorted(expected), (
                text
            )

    async def test_a_query_does_not_match_through_a_hidden_directory(self):
        self.patch(search, "MAX_EXAMINED", 2)
        await self.apply_all(*(self.make.create(f"/d/{name}/file") for name in ("closed/secret", "closed/to", "z")))
        await self.apply(self.make.change("/d/closed", mode=0o700))
        await self.grant_to_reader("/d/closed/to")
        assert len(await self.found(ALICE, query="secret file")) == 1
        assert await self.pages(BOB, query="secret file") == await self.pages(BOB, query="absent file")
        assert [each.path for each in await self.found(BOB, query="closed file")] == ["/d/closed/to/file"]

    async def test_recent_files_come_from_the_feed(self):
        self.patch(recent, "_BATCH_SIZE", 2)
        self.patch(recent, "MAX_LISTED", 1)
        for path in ("/b", "/d/e/moved", "/gone/f", "/c", "/a"):
            await self.apply(self.make.create(path))
        await self.apply_all(self.make.move("/d", "/z"), self.make.remove("/gone", recursive=True))
        found = await filesystem_over(self).session(ALICE).recent("/", 10)
        assert [each.path for each in found.page.entries] == ["/a", "/c", "/z/e/moved", "/b"]

    async def test_search_matches_a_filtered_listing(self):
        self.patch(sql_search, "_FIRST_NAMES", 4)
        self.patch(sql_search, "_MAX_NAMES", 2)
        for seed in range(sized(1, 10)):
            rng, top = random.Random(seed), f"/{seed}"
            for _ in range(80):
                path = "/".join((top, *rng.choices(_NAMES, k=rng.choice((2, 2, 3, 3, 4)))))
                with suppress(CallFSError):
                    await self.apply(self.make.create(path))
            inodes = await self.store.walk(top)
            directories = [each.path for each in inodes if each.is_directory]
            for path in rng.sample(directories, 14):
                await self.apply(self.make.change(path, mode=0o700))
            for path in rng.sample(directories, 8):
                await self.grant_to_reader(path)
            scope, middle = rng.choice(directories), rng.choice(inodes)
            readers = (ADMIN, ALICE, BOB, Principal("bob", is_restricted=True), ADMIN.with_key("k", scope=scope))
            choices = (
                *({"name": name} for name in ("*", "a?b", "É", "none")),
                *({"query": query} for query in ("e b", '"a b" -')),
                {"type": InodeType.DIRECTORY},
                {"min_size": 1, "modified_before": middle.mtime},
                {"max_size": 10**6, "modified_after": middle.mtime, "name": "a*"},
            )
            for number, principal in enumerate(readers):
                listing = await filesystem_over(self).session(principal).list_page(top, recursive=True, limit=1000)
                visible = listing.entries
                for criteria in choices[number % self.search_stride :: self.search_stride]:
                    self.patch(search, "MAX_EXAMINED", rng.choice((3, 11, 10_000)))
                    after, limit = rng.choice(("", rng.choice(inodes).path)), rng.choice((2, 7, 1000))
                    pages = await self.pages(principal, top, limit, after, **criteria)
                    matches = [each for each in visible if Criteria(**criteria).matches(principal, each)]
                    case = (seed, principal, criteria, after, limit)
                    found = [each for entries, _ in pages for each in entries]
                    assert found == [each for each in matches if each.path > after], case
                    assert max(len(entries) for entries, _ in pages) <= limit, case
                    assert {cursor for _, cursor in pages[:-1]} <= {each.path for each in visible}, case

    async def test_hidden_names_do_not_change_the_pages_of_a_search(self):
        self.patch(search, "MAX_EXAMINED", 3)
        files = [f"/d/{name}/{number}" for name in ("a", "closed", "e", "f") for number in range(4)]
        await self.apply_all(*map(self.make.create, (*files, "/d/f/shared/x")))
        for path in ("/d/closed", "/d/f"):
            await self.apply(self.make.change(path, mode=0o700))
        await self.grant_to_reader("/d/f/shared")
        before = [await self.pages(BOB, "/d", 1, after, name="secret*") for after in ("", "/d/closed/0")]
        secrets = (f"/d/{name}/secret{number}" for name in ("closed", "f") for number in range(5))
        await self.apply_all(*map(self.make.create, secrets))
        assert [await self.pages(BOB, "/d", 1, after, name="secret*") for after in ("", "/d/closed/0")] == before
        assert [cursor for _, cursor in before[0]][:3] == ["/d/a/1", "/d/closed", "/d/e/1"]
        assert before[1][0] == ([], "/d/e/1")

    async def test_actions_of_a_search_in_a_waypoint(self):
        await self.apply(self.make.create("/a/b/f"))
        await self.grant_to_reader("/a/b")
        for principal in (Principal("bob", is_restricted=True), ALICE.with_key("k", scope="/a/b")):
            session = filesystem_over(self).session(principal)
            actions = await session.actions(await session.search("/", Criteria(name="*"), "", 10))
            assert {path for path, names in actions.items() if "read" in names} == {"/a/b", "/a/b/f"}

    async def test_a_rename_during_a_search_exposes_nothing(self):
        names = ("open/a", "open/b", "open/c", "private/secret", "private/sub/secret", "z")
        await self.apply_all(*(self.make.create(f"/d/{name}") for name in names))
        await self.apply(self.make.change("/d/private", mode=0o700))
        renames, store_search = [("/d/private", "/d/open"), ("/d/open", "/gone")], self.store.search

        async def search_then_rename(directory, after, step):
            found = await store_search(directory, after, replace(step, max_examined=2))
            while renames:
                await self.apply(self.make.move(*renames.pop()))
            return found

        self.patch(self.store, "search", search_then_rename)
        assert [each.path for each in await self.found(BOB, "/d")] == ["/d/open", "/d/open/a", "/d/z"]

    async def test_a_rename_during_a_search_does_not_apply_its_pattern_to_hidden_names(self):
        names = ("open/a", "open/b", "open/c", *(f"private/secret-{number}" for number in range(5)))
        await self.apply_all(*(self.make.create(f"/d/{name}") for name in names))
        await self.apply(self.make.change("/d/private", mode=0o700))
        renames, store_search, omitted = [("/d/private", "/d/open"), ("/d/open", "/gone")], self.store.search, []

        async def search_then_rename(directory, after, step):
            found = await store_search(directory, after, replace(step, max_examined=2) if renames else step)
            omitted.append(found.omitted)
            while renames:
                await self.apply(self.make.move(*renames.pop()))
            return found

        self.patch(self.store, "search", search_then_rename)
        assert await self.found(BOB, "/d", name="guess") == []
        assert len(omitted) > 1
        assert not any(omitted[1:])

    async def with_private_directories(self, granted):
        """Create 40 private directories, grant a path in each, and return the list of later search steps."""
        for number in range(40):
            await self.apply(self.make.create(f"/d/{number:02}/sub/f"))
            await self.apply(self.make.change(f"/d/{number:02}", mode=0o700))
            await self.grant_to_reader(f"/d/{number:02}{granted}")
        steps, store_search = [], self.store.search
        self.patch(self.store, "search", lambda *arguments: steps.append(arguments) or store_search(*arguments))
        return steps

    async def test_a_search_does_not_stop_at_private_directories_with_a_grant(self):
        steps = await self.with_private_directories(granted="")
        assert len(await self.found(BOB, "/d", name="f")) == 40
        assert len(steps) == 1

    async def test_a_store_that_cannot_filter_examines_less(self):
        await self.apply_all(*(self.make.create(f"/d/{number}") for number in range(9)))
        self.patch(search, "MAX_UNFILTERED", 3)
        self.patch(search, "_MAX_STEP", 3)
        results, store_search = [], self.store.search

        async def recorded(*arguments):
            results.append(await store_search(*arguments))
            return results[-1]

        self.patch(self.store, "search", recorded)
        pages = await self.pages(ALICE, "/d", name="none")
        assert len(pages) == (1 if any(each.omitted for each in results) else 3)

    async def test_grants_below_private_directories_count_as_work(self):
        await self.with_private_directories(granted="/sub")
        self.patch(search, "MAX_EXAMINED", 5000)
        longest, read = [0], sql_search._Directory.read

        def measured(directory, *arguments):
            run = read(directory, *arguments)
            longest.append(len(directory.names))
            return run

        self.patch(sql_search._Directory, "read", measured)
        assert len(await self.pages(BOB, "/d", name="none")) >= 4
        self.patch(search, "MAX_EXAMINED", 10**6)
        self.patch(search, "MAX_UNFILTERED", 10**6)
        longest.clear()
        assert len(await self.found(BOB, "/d", name="f")) == 40
        assert sum(count > 30 for count in longest) <= 2, "each step has read the rest of /d"

    async def test_search_omits_the_history(self):
        await self.apply_all(self.make.create("/d/kept"), self.make.create("/d/gone"))
        await self.apply(set_history(self.make, "/d", keep=3600))
        assert (await self.apply(self.make.remove("/d/gone"))).item is not None
        assert [paths.name(each.path) for each in await self.found(ADMIN)] == ["d", "kept"]

    async def test_resuming_deep_in_a_tree_looks_up_one_chain(self):
        """Otherwise a page would take time in the square of the depth."""
        await self.apply_all(*(self.make.create("/d" * depth + "/f") for depth in range(1, 41)))
        looked_up, get_chain = [], self.store.get_chain
        self.patch(self.store, "get_chain", lambda path: looked_up.append(path) or get_chain(path))
        page = await filesystem_over(self).session(BOB).list_page("/d", recursive=True, after="/d" * 40)
        assert [each.path for each in page.entries] == ["/d" * depth + "/f" for depth in range(40, 0, -1)]
        assert set(looked_up) == {"/d", "/d" * 40}
