"""Whether a bucket may be used, decided at the start."""

import json
import re
from typing import Any

from twisted.internet.defer import gatherResults
from twisted.trial.unittest import TestCase

from callfs.errors import PeerUnavailable, S3Unusable
from tests.backends.s3.support import FaultyServer, names_nothing
from tests.contract.backends import put
from tests.support.faulty_s3 import Held, asked_for, lose_reply, reply

STORE, OTHER = "a" * 32, "b" * 32
ALWAYS = 1_000_000


class RecognitionTests(FaultyServer, TestCase):
    """The object ``callfs-store`` says whose a prefix is."""

    async def refused(self, backend: Any, store_id: str = STORE, was_empty: bool = False) -> str:
        """The message for the operator."""
        error = await self.assertFailure(backend.verify_or_claim(store_id, was_empty, names_nothing), S3Unusable)  # type: ignore[attr-defined]
        return str(error)

    async def test_new_and_known(self) -> None:
        """A new prefix is taken for the store, and is the store's from then on; nothing else stays in it."""
        await self.begin()
        for _ in range(2):
            await self.backend().verify_or_claim(STORE, True, names_nothing)
        assert self.server.keys(self.prefix) == [f"{self.prefix}callfs-store"]

    async def test_a_witness_replaces_only_the_one_that_was_read(self) -> None:
        await self.begin()
        first, second = self.backend(), self.backend()
        for data in (b"created", b"replaced"):
            assert await first.read_witness() == await second.read_witness()
            assert [await first.write_witness(data), await second.write_witness(b"late")] == [True, False]
        self.faulty.on("PUT", reply(501, "NotImplemented"))
        assert await second.read_witness() == b"replaced"
        assert await second.write_witness(b"unconditional")
        assert await first.read_witness() == b"unconditional"

    async def test_another_store(self) -> None:
        """A prefix of another store is refused; the message names both stores and says what to do."""
        await self.begin()
        await self.backend().verify_or_claim(STORE, True, names_nothing)
        message = await self.refused(self.backend(), OTHER, was_empty=True)
        assert STORE in message
        assert OTHER in message
        assert "a new, empty metadata store" in message
        assert "s3_key_prefix" in message

    async def test_unmarked(self) -> None:
        """Blobs without a mark are refused, also when they are set aside: nobody knows whose they are."""
        for aside in (False, True):
            await self.begin()
            backend = self.backend()
            blob_id = await put(backend, b"x")
            if aside:
                await backend.set_aside(blob_id)
            assert "callfs-store is missing" in await self.refused(backend)

    async def test_misplaced(self) -> None:
        """
        A new prefix isn't taken for a store that names blobs on S3: they must be elsewhere. What the message says
        to put there makes it the store's.
        """
        await self.begin()

        async def names_some() -> bool:
            return True

        error = await self.assertFailure(self.backend().verify_or_claim(STORE, False, names_some), S3Unusable)  # type: ignore[func-returns-value]
        assert "s3_bucket_name" in str(error)
        assert self.server.keys(self.prefix) == []
        assert "callfs restore --bucket-lost" in str(error)
        mark = re.search(r"\{.*?\}", str(error))
        assert mark is not None
        key = f"{self.prefix}callfs-store"
        self.server.client().put_object(Bucket=self.server.bucket, Key=key, Body=mark[0].encode())
        await self.backend().verify_or_claim(STORE, False, names_some)

    async def test_damaged(self) -> None:
        """A mark that can't be understood is refused, and one of a newer version."""
        for data, word in (
            (b"{", "damaged"),
            (json.dumps({"store_id": STORE, "version": 3}).encode(), "upgrade CallFS"),
        ):
            await self.begin()
            self.server.client().put_object(Bucket=self.server.bucket, Key=f"{self.prefix}callfs-store", Body=data)
            assert word in await self.refused(self.backend())

    async def test_two_nodes_at_once(self) -> None:
        """Of two nodes with different stores that take a new prefix at the same time one gets it."""
        await self.begin()
        stores = [f"{number:032x}" for number in range(6)]
        outcomes = await gatherResults(
            [
                self.backend()
                .verify_or_claim(store, True, names_nothing)
                .addCallbacks(lambda _: "taken", lambda failure: failure.type)
                for store in stores
            ]
        )
        assert sorted(map(str, outcomes)) == sorted(map(str, ["taken", *[S3Unusable] * 5]))

    async def test_without_conditions(self) -> None:
        """Where the server ignores conditions on writes, and both write their mark, the earlier one gives way."""
        await self.begin()
        unconditional = asked_for(lambda raw: re.sub(rb"(?i)if-none-match: [^\r]*\r\n", b"", raw))
        late, deletion = Held(unconditional), Held()
        self.faulty.on("PUT .*callfs-store", late)
        self.faulty.on("PUT .*callfs-store", unconditional)
        self.faulty.on("DELETE .*callfs-probe", deletion)
        coming = self.faulty.comes("PUT .*callfs-store")
        later = self.backend().verify_or_claim(STORE, True, names_nothing)
        await coming
        coming = self.faulty.comes("DELETE .*callfs-probe")
        earlier = self.backend().verify_or_claim(OTHER, True, names_nothing)
        await coming
        late.let_go()
        await later
        deletion.let_go()
        error = await self.assertFailure(earlier, S3Unusable)  # type: ignore[func-returns-value]
        assert f"belongs to the metadata store {STORE}" in str(error)

    async def test_two_nodes_of_one_store(self) -> None:
        """Nodes of one store that start at once all agree."""
        await self.begin()
        await gatherResults([self.backend().verify_or_claim(STORE, True, names_nothing) for _ in range(6)])

    async def test_confirmed(self) -> None:
        """A prefix of the store is confirmed, one of another store or a new one isn't, and nothing is written."""
        await self.begin()
        self.faulty.on("(PUT|POST|DELETE) .", reply(403, "AccessDenied"), times=ALWAYS)
        error = await self.assertFailure(self.backend().verify(STORE, True), S3Unusable)  # type: ignore[func-returns-value]
        assert "s3_key_prefix" in str(error)
        assert self.server.keys(self.prefix) == []
        mark = json.dumps({"store_id": STORE, "version": 1}).encode()
        self.server.client().put_object(Bucket=self.server.bucket, Key=f"{self.prefix}callfs-store", Body=mark)
        await self.backend().verify(STORE, False)
        error = await self.assertFailure(self.backend().verify(OTHER, False), S3Unusable)  # type: ignore[func-returns-value]
        assert STORE in str(error)
        assert self.server.keys(self.prefix) == [f"{self.prefix}callfs-store"]
        assert self.faulty.matching("(PUT|POST|DELETE) .") == []

    async def test_confirming_what_cannot_be(self) -> None:
        """Blobs without a mark aren't confirmed; that S3 refuses is told from that it doesn't answer."""
        await self.begin()
        await put(self.backend(), b"x")
        error = await self.assertFailure(self.backend().verify(STORE, False), S3Unusable)  # type: ignore[func-returns-value]
        assert "callfs-store is missing" in str(error)
        self.faulty.on("GET .", reply(403, "AccessDenied"))
        await self.assertFailure(self.backend().verify(STORE, False), S3Unusable)  # type: ignore[func-returns-value]
        self.faulty.on("GET .", reply(503, "SlowDown"), times=ALWAYS)
        await self.assertFailure(self.backend({"random": lambda: 0.0}).verify(STORE, False), PeerUnavailable)  # type: ignore[func-returns-value]

    async def test_a_lost_reply(self) -> None:
        """A mark whose reply is lost was made all the same."""
        await self.begin()
        self.faulty.on("PUT .*callfs-store", lose_reply)
        await self.backend().verify_or_claim(STORE, True, names_nothing)

    async def test_without_conditional_writes(self) -> None:
        """A server that knows no conditional writes is used without."""
        await self.begin()
        self.faulty.on("PUT .*callfs-store", reply(501, "NotImplemented"))
        await self.backend().verify_or_claim(STORE, True, names_nothing)
        assert "if-none-match" not in self.faulty.matching("PUT .*callfs-store")[-1].headers

    async def test_missing_bucket(self) -> None:
        """A bucket that isn't there is refused by its name."""
        await self.begin()
        message = await self.refused(self.backend(bucket="no-such-bucket"))
        assert "The bucket no-such-bucket doesn't exist" in message

    async def test_read_only(self) -> None:
        """Credentials that may read but not write, or write but not delete, are refused at the start."""
        for method, operation in (("PUT", "PutObject"), ("DELETE", "DeleteObject")):
            await self.begin()
            await self.backend().verify_or_claim(STORE, True, names_nothing)
            self.faulty.on(f"{method} .*callfs-probe", reply(403, "AccessDenied"))
            message = await self.refused(self.backend())
            assert f"({operation})" in message
            assert "s3:DeleteObject" in message

    async def test_encryption(self) -> None:
        """Encryption that the server confirms is as good as none that is asked for."""
        for encryption in ("AES256", "aws:kms", ""):
            await self.begin()
            await self.backend(server_side_encryption=encryption).verify_or_claim(STORE, True, names_nothing)
            assert self.server.keys(self.prefix) == [f"{self.prefix}callfs-store"]

    async def test_no_answer(self) -> None:
        """A server that doesn't answer isn't refused: the start may be tried again."""
        await self.begin()
        backend = self.backend({"random": lambda: 0.0})
        self.faulty.on(".", reply(503, "SlowDown"), times=6)
        error = await self.assertFailure(backend.verify_or_claim(STORE, True, names_nothing), PeerUnavailable)  # type: ignore[func-returns-value]
        assert "SlowDown" in str(error)
        await backend.verify_or_claim(STORE, True, names_nothing)

    async def test_not_there(self) -> None:
        """So it is when nothing listens at the endpoint."""
        await self.begin()
        backend = self.backend({"random": lambda: 0.0}, endpoint="http://127.0.0.1:1")
        await self.assertFailure(backend.verify_or_claim(STORE, True, names_nothing), PeerUnavailable)

    async def test_check(self) -> None:
        """Once it is in use, a check says whether the bucket still answers."""
        await self.begin()
        backend = self.backend({"random": lambda: 0.0})
        await backend.verify_or_claim(STORE, True, names_nothing)
        await backend.check()
        self.faulty.on(".", reply(403, "AccessDenied"))
        refused = await self.assertFailure(backend.check(), PeerUnavailable)  # type: ignore[func-returns-value]
        self.faulty.on(".", reply(503, "SlowDown"), times=ALWAYS)
        silent = await self.assertFailure(backend.check(), PeerUnavailable)  # type: ignore[func-returns-value]
        # Anybody may read it: no bucket, no endpoint, no word of S3's own.
        assert str(refused) == "S3 rejects requests; see the log for details"
        assert str(silent) == "S3 is not responding; see the log for details"


REFUSALS = [
    (404, "NoSuchBucket", "", {}, "Create it, or correct backend.s3_bucket_name"),
    (403, "InvalidAccessKeyId", "", {}, "Correct backend.s3_access_key"),
    (404, "XAdminUserNotFound", "", {}, "Correct backend.s3_access_key"),
    (403, "SignatureDoesNotMatch", "", {}, "Correct backend.s3_secret_key"),
    (400, "ExpiredToken", "", {}, "Renew them"),
    (403, "RequestTimeTooSkewed", "", {"Date": "Sat, 01 Jan 2022 00:00:00 GMT"}, r"too far apart \(\+\d+ s\)"),
    (403, "AccessDenied", "", {}, "are not authorized for this operation .*s3:PutObject"),
    (403, "QuotaExceeded", "", {}, "Free up space, or raise the quota"),
    (507, "XMinioStorageFull", "", {}, "Free up space, or raise the quota"),
    (301, "PermanentRedirect", "", {"x_amz_bucket_region": "eu-west-3"}, "another region: eu-west-3"),
    (400, "AuthorizationHeaderMalformed", "<Region>eu-west-3</Region>", {}, "Set backend.s3_region"),
    (400, "AccessControlListNotSupported", "", {}, "Set backend.s3_acl to"),
    (400, "KMS.NotFoundException", "", {}, "Check backend.s3_kms_key_id"),
    (400, "KMS.DisabledException", "", {}, "Check backend.s3_kms_key_id"),
    (400, "kms:KeyNotFound", "", {}, "Check backend.s3_kms_key_id"),
    (501, "NotImplemented", "", {}, "set backend.s3_server_side_encryption"),
    (400, "SomethingNew", "", {}, "It rejected the request .*SomethingNew: scripted"),
]


class AdviceTests(FaultyServer, TestCase):
    """Every refusal tells the operator what to do."""

    async def test_at_the_start(self) -> None:
        """By its code, at the first request and at the first write, with S3's own words behind it."""
        for status, code, more, headers, words in REFUSALS:
            for request in ("GET", "PUT .*callfs-probe"):
                await self.begin()
                self.faulty.on(request, reply(status, code, more, **headers), times=ALWAYS)
                error = await self.assertFailure(
                    self.backend().verify_or_claim(STORE, True, names_nothing), S3Unusable
                )  # type: ignore[func-returns-value]
                assert re.search(words, str(error)), (code, str(error))
                assert f"{status} {code}: scripted]" in str(error)
                assert self.server.secret_key not in str(error)
