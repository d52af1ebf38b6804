"""Display names: their validation, and who can set and see them."""

from functools import partial

from msgspec.structs import replace

from callfs.model import Level, Principal
from tests.support.engine import ADMIN, ALICE
from tests.web.rest.test_grants import RITA, GrantCase


class TestDisplayNames(GrantCase):
    def rename(self, text, principal=ALICE):
        return self.send("PATCH", "/v1/me", {"display_name": text}, principal=principal)

    async def seen_by(self, principal):
        return (await self.send("GET", "/v1/display-names", principal=principal)).json()["display_names"]

    async def test_accepted_names(self):
        unchanged = ("李", "<b>O'Neil</b>", "علی\u200cپور", "👩\u200d🚀", "ë" * 64)
        for text, stored in ((" Zoe\u0308 \u00a0M ", "Zoë M"), *((each, each) for each in unchanged)):
            assert (await self.rename(text)).json() == {"display_name": stored}
            assert await self.seen_by(ALICE) == {"alice": stored}
        await self.rename("")
        assert await self.seen_by(ALICE) == {}

    async def test_refused_names_change_nothing(self):
        await self.rename("Alice")
        hidden = (f"a{each}b" for each in "\0\n\x1b\x85\u061c\u200b\u200f\u2028\u202e\u2069\u3164\ud800")
        padded = ("bob" + f" {each}" * 30 for each in "\u200d\u034f\ufe0f")
        for text in (*hidden, *padded, "x" * 65, "\u200d", "x" + "\u0301\u200d" * 9, None, 7):
            assert (await self.rename(text)).status == 400, ascii(text)
            order = {"user": "new", "display_name": text}
            assert (await self.send("POST", "/v1/users", order, principal=ADMIN)).status == 400
        assert await self.seen_by(ADMIN) == {"alice": "Alice"}
        assert not await self.filesystem.users.has_user("new")

    async def test_a_limited_key_cannot_rename_its_user(self):
        for principal in (replace(ALICE, scope="/a"), replace(ALICE, level=Level.WRITE)):
            assert (await self.rename("Eve", principal)).status == 403
        assert await self.seen_by(ADMIN) == {}

    async def test_nobody_learns_of_another_user(self):
        for name in ("rita", "mate", "guest", "stranger", "former"):
            groups = RITA.groups if name in ("rita", "mate", "former") else ()
            settings = partial(replace, groups=groups, display_name=name.title(), is_disabled=name == "former")
            await self.filesystem.accounts.add(name, settings)
        await self.rename("Alice")
        await self.put("/a/file")
        for subject in ("user:rita", "user:guest"):
            await self.grant("/a", subject, "read")
        for principal, expected in (
            (ADMIN, "alice former guest mate rita stranger"),
            (ALICE, "alice former guest mate rita stranger"),  # she can list /home
            (Principal("guest"), "alice guest mate rita stranger"),
            (RITA, "alice guest mate rita"),
            (replace(RITA, level=Level.READ), "alice guest rita"),
            (Principal("guest", scope="/home/guest"), "guest"),
            (Principal("stranger", is_restricted=True), "stranger"),
        ):
            assert await self.seen_by(principal) == {name: name.title() for name in expected.split()}, principal
        offered = (await self.send("GET", "/v1/subjects/home/rita", principal=RITA)).json()
        assert offered["display_names"] == {"alice": "Alice", "guest": "Guest", "mate": "Mate"}
