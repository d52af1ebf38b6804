"""S3 key listings equal a sorted list of the keys, for any prefix, delimiter, marker and reader."""

import random
import secrets
from contextlib import suppress

from twisted.internet import reactor

from callfs import paths
from callfs.errors import CallFSError, PermissionDenied
from callfs.fs.buckets.pages import KeyRange
from callfs.locks.local import LocalLocks
from callfs.metadata.decisions.namespace.grants import SetAccess
from callfs.metadata.system_attributes import IMPLICIT
from callfs.model import Level, Principal
from callfs.storage.settings import EngineSettings
from callfs.telemetry.metrics import Metrics
from tests.contract.metadata_base import StoreTests, failure
from tests.support.engine import build_filesystem, started
from tests.support.memory_backend import MemoryBackend
from tests.tiers import sized

ADMIN, ALICE, BOB = Principal("root", is_admin=True), Principal("alice"), Principal("bob")
_NAMES = ("a", "a-", "a-b", "a.b", "a0", "a b", "b", "\u00e9", "\U0010ffff", "\U0010ffffa")


def filesystem_over(case):
    """Return a file system over the store of a contract test."""
    locks = LocalLocks(reactor)
    case.addCleanup(locks.close)
    return build_filesystem(
        metadata=case.store,
        backends={"localfs": MemoryBackend(now=case.make.tick, name="localfs")},
        locks=locks,
        settings=EngineSettings(instance_id="node-1"),
        now=case.make.tick,
        clock=reactor,
        token_bytes=secrets.token_bytes,
        metrics=Metrics(),
    )


def expected_keys(inodes, closed=()):
    """Return the keys of the bucket ``/b``, for a reader who cannot enter some directories."""
    shown = [each for each in inodes if set(closed).isdisjoint(paths.ancestors(each.path))]
    parents = {paths.parent(each.path) for each in shown}
    return sorted(
        each.path[3:] + "/" * each.is_directory
        for each in shown
        if each.path not in parents or IMPLICIT not in (each.headers or ())
    )


def expected_page(all_keys, keys):
    """Return the names in a page, and whether it is truncated."""
    names = set()
    for key in all_keys:
        if key.startswith(keys.prefix):
            rest = key[len(keys.prefix) :]
            head, delimiter, _ = rest.partition(keys.delimiter) if keys.delimiter else (rest, "", "")
            names.add((keys.prefix + head + delimiter, bool(delimiter)))
    names = sorted(each for each in names if each[0] > keys.marker)
    return names[: keys.limit], len(names) > keys.limit


class KeyListingContract(StoreTests):
    async def listed_keys(self, principal, **parameters):
        page = await filesystem_over(self).buckets.keys.page(principal, "/b", KeyRange(**parameters))
        return [key for key, _ in page.entries] + page.common_prefixes

    async def random_bucket(self, rng):
        await self.apply(self.make.make_directory("/b"))
        for _ in range(70):
            path = "/b/" + "/".join(rng.choices(_NAMES, k=rng.choice((1, 2, 2, 3, 3))))
            with suppress(CallFSError):
                await self.apply((self.make.make_directory if rng.random() < 0.3 else self.make.create)(path))
        for inode in rng.sample(await self.store.walk("/b"), 12):
            with suppress(CallFSError):
                await self.apply(self.make.remove(inode.path))
        closed = rng.sample([each.path for each in await self.store.walk("/b") if each.is_directory], 4)
        for path in closed:
            await self.apply(self.make.change(path, mode=0o700))
        return await self.store.walk("/b"), closed

    async def test_creating_an_implicit_directory_adds_and_removes_no_key(self):
        await self.apply(self.make.make_directory("/b"))
        await self.apply(self.make.make_directory("/b/marked"))
        for path in ("/b/prefix", "/b/marked") * 2:
            await self.apply(self.make.make_directory(path, is_implicit=True))
            await self.apply(self.make.put(f"{path}/f"))
        assert await self.listed_keys(ADMIN) == ["marked/", "marked/f", "prefix/f"]

    async def test_key_listings_match_a_sorted_list(self):
        listings = filesystem_over(self).buckets.keys
        for seed in range(sized(1, 10)):
            rng = random.Random(seed)
            inodes, closed = await self.random_bucket(rng)
            everything = expected_keys(inodes)

            def text(rng=rng, everything=everything):
                key = rng.choice(everything)
                key = key[: rng.choice((len(key), rng.randrange(len(key) + 1)))]
                return key + rng.choice(("",) * 12 + ("/", "//a", "\0a", "/../", ".", "a" * 300))

            for _ in range(120):
                principal = rng.choice((ADMIN, ALICE, BOB))
                keys = KeyRange(
                    prefix=rng.choice(("", text())),
                    delimiter=rng.choice(("", "", "/", "/", "-", "a", "a/", "/a")),
                    marker=rng.choice(("", text(), text())),
                    limit=rng.choice((1, 3, 20, 1000)),
                )
                hidden = closed if principal is BOB else ()
                try:
                    page = await listings.page(principal, "/b", keys)
                except PermissionDenied:
                    assert any(f"/b/{keys.prefix}".startswith(path + "/") for path in hidden), (seed, keys)
                    continue
                names = [(key, False) for key, _ in page.entries] + [(key, True) for key in page.common_prefixes]
                expected = expected_page(expected_keys(inodes, hidden), keys)
                assert (sorted(names), page.is_truncated) == expected, (seed, principal.user, keys)
                assert page.entries == sorted(page.entries, key=lambda entry: entry[0])
            await self.remove_tree("/b")

    async def test_key_listings_show_only_the_way_to_a_grant(self):
        for path in ("/b/open/x", "/b/closed/a/x", "/b/closed/secret", "/b/closed/shared/x"):
            await self.apply(self.make.create(path))
        for path in ("/b/closed", "/b/closed/empty"):
            await self.apply(self.make.make_directory(path))
        await self.apply(self.make.change("/b/closed", mode=0o700))
        await failure(started(self.listed_keys(BOB, prefix="closed/")), PermissionDenied)
        await failure(started(self.listed_keys(BOB, prefix="closed/missing/")), PermissionDenied)
        grant = SetAccess(
            at=self.make.tick(), principal=ADMIN, path="/b/closed/shared", grants={"user:bob": Level.READ}
        )
        await self.apply(grant)
        for prefix in ("closed/secret", "closed/empty"):
            assert await self.listed_keys(BOB, prefix=prefix) == []
        assert await self.listed_keys(BOB, marker="closed/empty.") == await self.listed_keys(BOB)
        assert await self.listed_keys(BOB, prefix="closed/", delimiter="/") == ["closed/shared/"]
        assert await self.listed_keys(BOB) == ["closed/shared/x", "open/x"]

    async def test_key_listings_stay_within_the_path_of_a_key(self):
        for path in ("/b/mine/x", "/b/other/x"):
            await self.apply(self.make.create(path))
        key = ALICE.with_key("id", Level.WRITE, "/b/mine")
        assert await self.listed_keys(key, delimiter="/") == ["mine/"]
        for prefix in ("other/", "missing/"):
            await failure(started(self.listed_keys(key, prefix=prefix)), PermissionDenied)
        await self.remove_tree("/b/mine")
        assert await self.listed_keys(key, prefix="mine/deeper/") == []
