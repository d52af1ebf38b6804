"""The contract of metadata stores: links with terms, whose uses are claimed and counted."""

from typing import Any

from callfs.errors import LinkExpired, LinkNotFound, LinkUsed, NotADirectory, ResourceLocked
from callfs.metadata.commands import ClaimLink, RecordLinkPrivacy, RevokeLink, SettleClaim
from callfs.metadata.decisions.namespace.grants import SetAccess
from callfs.metadata.export_format import LinkRecord, Record
from callfs.metadata.interfaces import ANY_CREATOR
from callfs.model import MAX_LINK_CLAIMS, Claim, Level, Link, LinkKind, LinkTerms, Principal
from tests.contract.metadata_base import StoreTests
from tests.support.commands import HOUR

_SECOND = 1_000_000
_FOLDER = LinkTerms(kind=LinkKind.FOLDER)


class LinkTermsContract(StoreTests):
    """``ClaimLink``, ``SettleClaim``, ``RevokeLink``, and the terms in ``IssueLink``."""

    async def link(self, **fields: Any) -> Link:
        """A link for a file of its own."""
        inode = (await self.apply(self.make.create(f"/{self.make.now}"))).inode
        return await self.apply(self.make.issue_link(inode, **fields))

    def claim(self, link: Link, name: str, at: int | None = None, is_stalled: bool = False) -> ClaimLink:
        """A claim of 30 seconds."""
        at = at or self.make.tick()
        claim = Claim(name, "node-1", at + 30 * _SECOND, is_stalled)
        return ClaimLink(at=at, token_hash=link.token_hash, claim=claim)

    def settle(self, link: Link, name: str, used: bool) -> SettleClaim:
        """The end of a claim."""
        return SettleClaim(at=self.make.tick(), token_hash=link.token_hash, claim_id=name, used=used)

    async def test_terms_are_kept(self) -> None:
        """A link comes back with its terms, for a folder as well; one without is as it always was."""
        folder = (await self.apply(self.make.make_directory("/d"))).inode
        terms = LinkTerms(kind=LinkKind.UPLOAD, max_uses=7, password="scrypt.00.ff")
        link = await self.apply(self.make.issue_link(folder, more=terms))
        assert link == await self.store.get_link(link.token_hash)
        assert link.terms == terms
        plain = await self.link()
        assert await self.store.get_link(plain.token_hash) == plain
        assert plain.terms.is_plain
        assert await self.store.verify() == []
        file = (await self.apply(self.make.create("/f"))).inode
        await self.refused(self.make.issue_link(file, more=_FOLDER), NotADirectory)

    async def test_one_transfer_at_a_time(self) -> None:
        """While it is claimed nobody else gets it; what broke off gives it back, what came whole uses it up."""
        link = await self.link()
        await self.apply(self.claim(link, "a"))
        await self.refused(self.claim(link, "b"), LinkUsed)
        await self.apply(self.claim(link, "a"))
        free = await self.apply(self.settle(link, "a", used=False))
        assert free == link
        await self.apply(self.claim(link, "b"))
        used = await self.apply(self.settle(link, "b", used=True))
        assert used.used_at is not None
        assert used.terms == link.terms
        assert await self.store.get_link(link.token_hash) == used
        await self.refused(self.claim(link, "c"), LinkUsed)
        await self.refused(self.make.claim_link(link.token_hash), LinkUsed)

    async def test_settled_twice(self) -> None:
        """A second time changes nothing."""
        link = await self.link(more=LinkTerms(max_uses=3))
        await self.apply(self.claim(link, "a"))
        once = await self.apply(self.settle(link, "a", used=True))
        assert await self.apply(self.settle(link, "a", used=True)) == once
        assert once.terms.uses == 1

    async def test_a_claim_ends_by_itself(self) -> None:
        """A node that died keeps nobody out for longer than its claim."""
        link = await self.link()
        claim = self.claim(link, "a")
        await self.apply(claim)
        await self.refused(self.claim(link, "b", at=claim.claim.until_at - 1), LinkUsed)
        held = await self.apply(self.claim(link, "b", at=claim.claim.until_at))
        assert [each.id for each in held.terms.claims] == ["b"]

    async def test_a_transfer_that_stands_still(self) -> None:
        """It gives way to a new one, and then is told that the link is taken; one that moves again keeps it."""
        link = await self.link()
        stalled, moving = (self.claim(link, "a", is_stalled=stalled) for stalled in (True, False))
        await self.apply(stalled)
        await self.apply(moving)
        await self.refused(self.claim(link, "b"), LinkUsed)
        await self.apply(stalled)
        taken = await self.apply(self.claim(link, "b"))
        assert [each.id for each in taken.terms.claims] == ["b"]
        await self.refused(moving, LinkUsed)

    async def test_several_uses(self) -> None:
        """As many transfers at once as uses are left, and the last one that comes whole uses the link up."""
        link = await self.link(more=LinkTerms(max_uses=2))
        for name in "ab":
            await self.apply(self.claim(link, name))
        await self.refused(self.claim(link, "c"), LinkUsed)
        half = await self.apply(self.settle(link, "a", used=True))
        assert (half.terms.uses, half.used_at) == (1, None)
        await self.refused(self.claim(link, "c"), LinkUsed)
        assert (await self.apply(self.settle(link, "b", used=True))).used_at is not None

    async def test_not_all_at_once(self) -> None:
        """A link for very many transfers has so many under way at most."""
        link = await self.link(more=LinkTerms(max_uses=1000))
        at = self.make.tick()
        for number in range(MAX_LINK_CLAIMS):
            await self.apply(self.claim(link, str(number), at=at))
        await self.refused(self.claim(link, "x", at=at), ResourceLocked)

    async def test_its_end(self) -> None:
        """After its time nobody begins, but who has begun may go on; without its file there is no link."""
        link = await self.link()
        await self.apply(self.claim(link, "a"))
        await self.apply(self.claim(link, "a", at=link.expires_at + 1))
        await self.refused(self.claim(await self.link(), "b", at=link.expires_at + HOUR), LinkExpired)
        inode = await self.store.get_by_id(link.inode_id)
        assert inode is not None
        await self.apply(self.make.remove(inode.path))
        await self.refused(self.claim(link, "a"), LinkNotFound)
        await self.refused(self.settle(link, "a", used=True), LinkNotFound)

    async def test_taken_back(self) -> None:
        """By its maker or an administrator; to others it isn't there."""
        for principal in (Principal("alice"), Principal("root", is_admin=True)):
            link = await self.link()
            command = RevokeLink(at=self.make.tick(), principal=Principal("bob"), token_hash=link.token_hash)
            await self.refused(command, LinkNotFound)
            await self.apply(RevokeLink(at=self.make.tick(), principal=principal, token_hash=link.token_hash))
            assert await self.store.get_link(link.token_hash) is None
            await self.refused(self.claim(link, "a"), LinkNotFound)

    async def test_a_manager_of_an_ancestor_revokes(self) -> None:
        bob = Principal("bob", is_restricted=True)
        link = await self.apply(self.make.issue_link((await self.apply(self.make.create("/d/e/f"))).inode))
        for level in (Level.WRITE, Level.MANAGE):
            await self.refused(
                RevokeLink(at=self.make.tick(), principal=bob, token_hash=link.token_hash), LinkNotFound
            )
            root = Principal("root", is_admin=True)
            await self.apply(SetAccess(at=self.make.tick(), principal=root, path="/d", grants={"user:bob": level}))
        await self.apply(RevokeLink(at=self.make.tick(), principal=bob, token_hash=link.token_hash))
        assert await self.store.get_link(link.token_hash) is None

    async def test_privacy_is_recorded_once(self) -> None:
        """A second node's later finding must not replace the first, and a revoked link must not come back."""
        link = await self.link()
        for closed in ((("1" * 32, "bob"),), ()):
            await self.apply(RecordLinkPrivacy(at=self.make.tick(), token_hash=link.token_hash, closed=closed))
        assert await self.store.get_link(link.token_hash) == link.with_terms(LinkTerms(closed=(("1" * 32, "bob"),)))
        await self.apply(RecordLinkPrivacy(at=self.make.tick(), token_hash=bytes(32), closed=()))
        assert await self.store.get_link(bytes(32)) is None

    async def test_a_users_links(self) -> None:
        """In pages, by their expiry; never another's."""
        inode = (await self.apply(self.make.create("/f"))).inode
        ends = [self.make.now + HOUR + number // 2 for number in range(7)]
        made = [await self.apply(self.make.issue_link(inode, expires_at=end)) for end in ends]
        other = await self.apply(self.make.issue_link(inode, "bob"))
        everyone = sorted([*made, other], key=lambda link: (link.expires_at, link.token_hash))
        assert await self.store.list_links(ANY_CREATOR) == everyone
        expected = sorted(made, key=lambda link: (link.expires_at, link.token_hash))
        assert await self.store.list_links("alice") == expected
        found: list[Link] = []
        while page := await self.store.list_links(
            "alice", (found[-1].expires_at, found[-1].token_hash) if found else (0, b""), 3
        ):
            found += page
        assert found == expected
        assert await self.store.list_links("nobody") == []

    async def test_the_links_to_some_inodes(self) -> None:
        """They include those of all users, and none to other inodes."""
        a, b, c = [(await self.apply(self.make.create(path))).inode for path in ("/a", "/b", "/c")]
        made = [await self.apply(self.make.issue_link(*each)) for each in ((a,), (a, "bob"), (b,), (c,))]
        found = await self.store.links_to([a.id, b.id])
        assert len(found) == 3
        assert all(link in found for link in made[:3])
        assert await self.store.links_to([]) == []

    async def test_a_folder_goes(self) -> None:
        """Its links go with it, alone or with all that is in it."""
        links = []
        for path in ("/empty", "/full"):
            folder = (await self.apply(self.make.make_directory(path))).inode
            links.append(await self.apply(self.make.issue_link(folder, more=_FOLDER)))
        await self.apply(self.make.create("/full/f"))
        await self.apply(self.make.remove("/empty"))
        await self.apply(self.make.remove("/full", recursive=True))
        for link in links:
            await self.refused(self.claim(link, "a"), LinkNotFound)
        assert await self.store.verify() == []

    async def test_exported(self) -> None:
        """The export has the terms."""
        link = await self.link(more=LinkTerms(max_uses=3))
        records: list[Record] = []
        await self.store.export(records.extend)
        assert LinkRecord(link=link) in records
