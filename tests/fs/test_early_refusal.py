"""Without a race, a write is refused before its content is read if and only if its command would refuse it."""

import random
from collections import Counter

from msgspec.structs import replace

from callfs.errors import CallFSError, QuotaExceeded
from callfs.fs.buckets.multipart import MultipartUploads
from callfs.fs.quotas import check_size
from callfs.fs.upload_index import USER_QUOTA
from callfs.fs.write.pipeline import Write
from callfs.fs.write.publisher import Admission, Publisher
from callfs.fs.write.spec import WriteSpec
from callfs.metadata.buckets.multipart import UploadState
from callfs.metadata.buckets.publishing import acl_request
from callfs.metadata.buckets.versioning import ObjectLock
from callfs.metadata.buckets.versions import SetVersioning
from callfs.metadata.commands import SetDirectory
from callfs.metadata.history.policy import HistoryPolicy
from callfs.metadata.quotas import Totals
from callfs.metadata.system_attributes import PUBLIC, RETENTION
from callfs.model import NO_PRECONDITIONS, Level, Preconditions, Quota
from callfs.sharing import Intent
from tests import tiers
from tests.fs.test_history_allowance import DAY, AllowanceCase
from tests.fs.test_quotas import DAVE
from tests.support.engine import ADMIN, ALICE, BOB, as_write, chunks, upload

UNUSUAL_SPECS = (
    WriteSpec(create_only=True),
    WriteSpec(readers=Intent.PRIVATE),
    WriteSpec(preconditions=Preconditions(if_match=("*",))),
    WriteSpec(headers={RETENTION: ObjectLock(legal_hold=True).encode()}),
    WriteSpec(headers={PUBLIC: acl_request(False)}),
)
REASONS = (
    "quota of the directory",
    "B in use",
    "files in use",
    "which are protected",
    "is locked",
    "versioning is suspended",
    "Object Lock",
    "this key allows only",
    "already exists",
    "private content",
    "If-Match",
)


class Unchecked(Publisher):
    """A publisher that leaves every check to the publication."""

    async def admit(self):
        return Admission(await self.context.metadata.get_chain(self.path), None)


async def refusal_of(operation):
    try:
        await operation
    except CallFSError as error:
        return error
    return None


def unread(size):
    return upload(chunks(AssertionError("the body was read")), declared_size=size)


class TestVerdicts(AllowanceCase):
    async def test_random_writes_get_the_same_verdict_early_and_finally(self):
        reasons = Counter()
        for seed in range(tiers.sized(12, 200)):
            await self.check_random_writes(seed, reasons)
        assert set(reasons) == set(REASONS)

    async def check_random_writes(self, seed, reasons):
        chance, top = random.Random(seed), f"/top-{seed}"
        user = replace(DAVE, user=f"user-{seed}", quota=Quota(bytes=100, files=chance.choice((None, None, 3))))
        self.context.users.replace([ADMIN, ALICE, BOB, user])
        await self.limit(f"{top}/q", bytes=60, files=1)
        await self.filesystem.grants.change(ADMIN, top, {f"user:{user.user}": Level.WRITE})
        if seed % 4 == 1:
            firm = HistoryPolicy(DAY, firm=True)
            await self.store.apply(SetDirectory(at=self.now(), principal=ADMIN, path=top, history=firm))
        if seed % 4 == 2:
            await self.store.apply(SetVersioning(at=self.now(), principal=ADMIN, path=top, is_suspended=True))
        for step in range(60):
            path = f"{top}/{chance.choice(('a', 'a', 'b', 'a/x', 'q/a', 'q/b'))}"
            await refusal_of(self.disturb(chance, user, path))
            principal = chance.choice((user, user, user, replace(user, level=Level.APPEND), ALICE))
            spec = chance.choice(UNUSUAL_SPECS) if chance.random() < 0.3 else WriteSpec()
            early, size = await self.early_verdict(chance, principal, path, spec)
            final = await refusal_of(
                Write(Unchecked(self.context, principal, path, spec)).store(as_write(bytes(size))[1])
            )
            assert (early is None) == (final is None), (seed, step, early, final)
            reasons.update(reason for reason in REASONS if final is not None and reason in final.message)

    async def disturb(self, chance, user, path):
        await self.advance(1)
        if chance.random() < 0.1:
            await self.filesystem.session(ADMIN).lock(chance.choice((path, path.rpartition("/")[0])), 2)
        elif chance.random() < 0.3:
            await self.remove(path, user)

    async def early_verdict(self, chance, principal, path, spec):
        """Return the verdict and the size of a write. The size is often at the limit that an open file is given."""
        size = chance.randrange(60)
        try:
            chain, existing, _ = await Publisher(self.context, principal, path, spec).admit()
            limit = await check_size(self.context, principal, path, chain, existing, 0)
        except CallFSError as error:
            return error, size
        if limit is not None:
            size = chance.choice((size, limit, limit + 1))
        early = await refusal_of(Publisher(self.context, principal, path, replace(spec, size=size)).admit())
        assert (early is None) == (limit is None or size <= limit)
        return early, size

    async def test_protected_history_limits_a_file_together_with_other_open_ones(self):
        await self.discard("/dave/0", "/dave/1", "/dave/2")
        chain = await self.store.get_chain("/dave")
        assert await check_size(self.context, DAVE, "/dave/new", chain, None, 0) == 50
        assert await check_size(self.context, DAVE, "/dave/new", chain, None, 0, {USER_QUOTA: Totals(1, 20)}) == 30


class TestMultipart(AllowanceCase):
    user = replace(DAVE, quota=Quota(bytes=100, files=3))

    async def setUp(self):
        await super().setUp()
        self.uploads = MultipartUploads(self.context)

    async def begin(self, path, parts=0):
        begun = await self.uploads.begin(self.user, path, UploadState(), DAY)
        for number in range(1, parts + 1):
            await self.add(begun, number, as_write(b"x"))
        return begun

    def add(self, begun, number, write):
        return self.uploads.put_part(self.user, begun, number, *write, 1000, DAY)

    async def complete(self, begun, user):
        self.context.users.replace([ADMIN, user])
        return await self.uploads.complete(user, begun, await self.uploads.parts(begun), {}, NO_PRECONDITIONS)

    async def test_an_unfinished_upload_counts_as_one_file(self):
        first, second = await self.begin("/dave/a", 12), await self.begin("/dave/b", 5)
        assert (await self.usage.of_user(DAVE, "dave")).history.firm == Totals(2, 17)
        await self.write("/dave/c", 1, self.user)
        assert (
            "1 file over the limit of 3 files"
            in (await self.refused(QuotaExceeded, self.write("/dave/d", 1, self.user))).message
        )
        await self.refused(QuotaExceeded, self.complete(first, replace(DAVE, quota=Quota(files=2))))
        for begun in (first, second):
            await self.complete(begun, self.user)
        assert (await self.usage.of_user(DAVE, "dave")).totals == Totals(3, 18)

    async def test_the_parts_of_an_upload_push_no_history_out(self):
        self.quota = self.user.quota
        await self.discard("/dave/0", size=1)
        await self.advance(2 * DAY)
        await self.begin("/dave/a", 12)
        await self.purge()
        await self.filesystem.history.restore(self.user, "/dave/0")

    async def test_an_upload_that_could_not_be_completed_is_refused_at_its_first_part(self):
        for name in "abc":
            await self.write(f"/dave/{name}", 1, self.user)
        await self.refused(QuotaExceeded, self.add(await self.begin("/dave/d"), 1, unread(1)))
        await self.complete(await self.begin("/dave/a", 2), self.user)
        await self.filesystem.session(ADMIN).lock("/dave/a", 60)
        upload = await self.begin("/dave/a", 1)  # a lock may end before the upload does
        assert "is locked" in (await refusal_of(self.complete(upload, self.user))).message

    async def test_protected_history_refuses_a_part_before_its_content(self):
        await self.discard("/dave/0", "/dave/1", "/dave/2")
        await self.refused(QuotaExceeded, self.add(await self.begin("/dave/a", 1), 2, unread(50)))

    async def test_the_quota_refuses_a_part_before_its_content(self):
        await self.refused(QuotaExceeded, self.add(await self.begin("/dave/a", 1), 2, unread(100)))
