"""Who may do what (HTTP API, section 3)."""

import pytest

from tests.acceptance.test_directories import pages
from tests.support.daemon import Daemon
from tests.support.http import Client


class TestOthers:
    def test_read(self, alice: Client, bob: Client, home: str) -> None:
        """Another's file may be read, its links made, and its directory listed."""
        path = alice.stored(f"{home}/f", b"x")
        assert bob.content(path) == b"x"
        assert bob.head(path).status == 200
        assert bob.names(home) == ["f"]
        assert bob.get(home).status == 200
        assert bob.link(path).status == 201

    def test_closed_file(self, alice: Client, bob: Client, carol: Client, home: str) -> None:
        """A file without the bit "others may read" is read by its owner and administrators alone, yet listed."""
        path = alice.stored(f"{home}/f", b"x")
        assert alice.patch(path, mode="0600").status == 200
        bob.get(path).refused(403, "PERMISSION_DENIED")
        assert bob.head(path).status == 403
        assert bob.link(path).status == 403
        assert bob.put(f"{home}/copy", query=f"copy_from={path}").status == 403
        assert bob.names(home) == ["f"]
        assert alice.content(path) == carol.content(path) == b"x"

    def test_copy_of_a_closed_file(self, alice: Client, bob: Client, home: str) -> None:
        """A new copy is as closed as its source, or as every file is; what is replaced keeps its mode."""
        path = alice.stored(f"{home}/f", b"x")
        alice.stored(f"{home}/there")
        for mode, copied in (("0600", "0600"), ("0640", "0640"), ("0777", "0644")):
            assert alice.patch(path, mode=mode).status == 200
            for method, name in (("POST", "new"), ("PUT", "newer"), ("PUT", "there")):
                assert alice.request(method, f"/v1/files{home}/{name}?copy_from={path}").status in (200, 201)
                expected = "0644" if name == "there" else copied
                assert alice.head(f"{home}/{name}")["X-CallFS-Mode"] == expected
                if name != "there":
                    assert bob.get(f"{home}/{name}").status == (200 if expected == "0644" else 403)
                    assert alice.delete(f"{home}/{name}").status == 204

    def test_closed_directory(self, alice: Client, bob: Client, carol: Client, home: str) -> None:
        """What is in a closed directory isn't there for others, whoever it belongs to."""
        alice.stored(f"{home}/d/sub/f", b"x")
        bob.stored(f"{home}/d/bobs", b"y")
        alice.stored(f"{home}/e")
        assert alice.patch(f"{home}/d", mode="0750").status == 200
        bob.get(f"{home}/d").refused(403, "PERMISSION_DENIED")
        for path in (f"{home}/d/sub/f", f"{home}/d/sub", f"{home}/d/bobs", f"{home}/d/none"):
            bob.get(path).refused(404, "FILE_NOT_FOUND")
            bob.delete(path).refused(404, "FILE_NOT_FOUND")
        bob.put(f"{home}/d/new", b"").refused(403, "PERMISSION_DENIED")
        bob.post(f"{home}/d/sub/new", b"").refused(403, "PERMISSION_DENIED")
        assert self.walked(bob, home) == [f"{home}/d", f"{home}/e"]
        everything = [f"{home}/d", f"{home}/d/bobs", f"{home}/d/sub", f"{home}/d/sub/f", f"{home}/e"]
        assert self.walked(alice, home) == self.walked(carol, home) == everything

    def walked(self, client: Client, directory: str) -> list[str]:
        """The paths of a recursive listing, in pages of one."""
        return [entry["path"] for page in pages(client, directory, recursive="true", limit=1) for entry in page]

    def test_write(self, alice: Client, bob: Client, home: str) -> None:
        """Another's file may not be written, moved, changed or deleted."""
        path = alice.stored(f"{home}/f", b"x")
        bob.put(path, b"y").refused(403, "PERMISSION_DENIED")
        bob.delete(path).refused(403, "PERMISSION_DENIED")
        bob.patch(path, name="g").refused(403, "PERMISSION_DENIED")
        bob.patch(path, mode="0777").refused(403, "PERMISSION_DENIED")
        bob.patch(path, owner="bob").refused(403, "PERMISSION_DENIED")
        assert alice.content(path) == b"x"
        assert alice.head(path)["X-CallFS-Mode"] == "0644"

    def test_create_inside(self, alice: Client, bob: Client, home: str) -> None:
        """Another's directory may be given new children, which belong to who made them."""
        bob.stored(f"{home}/f")
        bob.made(f"{home}/d")
        for path in (f"{home}/f", f"{home}/d"):
            assert alice.head(path)["X-CallFS-Owner"] == "bob"

    def test_delete_directory(self, alice: Client, bob: Client, home: str) -> None:
        """Another's directory may not be deleted, moved or changed, be it empty."""
        bob.delete(home).refused(403, "PERMISSION_DENIED")
        bob.delete(home, "recursive=true").refused(403, "PERMISSION_DENIED")
        bob.patch(home, name="taken").refused(403, "PERMISSION_DENIED")
        bob.patch(home, mode="0777").refused(403, "PERMISSION_DENIED")
        assert alice.exists(home)

    def test_own_file_in_anothers_directory(self, alice: Client, bob: Client, home: str) -> None:
        """One's own file is one's own, whose directory it is in; the directory's owner has no right to it."""
        path = bob.stored(f"{home}/f", b"x")
        alice.put(path, b"y").refused(403, "PERMISSION_DENIED")
        alice.delete(path).refused(403, "PERMISSION_DENIED")
        assert bob.put(path, b"z").status == 200
        assert bob.patch(path, name="g").status == 200
        assert bob.delete(f"{home}/g").status == 204

    def test_recursive_delete(self, alice: Client, bob: Client, carol: Client, home: str) -> None:
        """A recursive delete needs the right to everything inside, else nothing happens."""
        alice.stored(f"{home}/d/a")
        bob.stored(f"{home}/d/deep/b")
        alice.stored(f"{home}/d/z")
        alice.delete(f"{home}/d", "recursive=true").refused(403, "PERMISSION_DENIED")
        assert alice.names(f"{home}/d") == ["a", "deep", "z"]
        assert carol.delete(f"{home}/d", "recursive=true").status == 204

    def test_missing_before_forbidden(self, bob: Client, home: str) -> None:
        """What doesn't exist is 404, not 403."""
        for answer in (
            bob.get(f"{home}/missing"),
            bob.delete(f"{home}/missing"),
            bob.patch(f"{home}/missing", name="x"),
            bob.link(f"{home}/missing"),
        ):
            answer.refused(404, "FILE_NOT_FOUND")

    def test_move_into_anothers_directory(self, alice: Client, bob: Client, home: str) -> None:
        """A move is a create at the destination: another's directory takes it."""
        bob.stored(f"{home}/bobs/f")
        alice.made(f"{home}/alices")
        assert bob.patch(f"{home}/bobs/f", destination=f"{home}/alices/f").status == 200

    def test_overwriting_move(self, alice: Client, bob: Client, home: str) -> None:
        """To overwrite by a move needs the right to delete what is there."""
        alice.stored(f"{home}/f", b"x")
        path = bob.stored(f"{home}/g", b"y")
        bob.patch(path, name="f", overwrite=True).refused(403, "PERMISSION_DENIED")
        assert (alice.content(f"{home}/f"), alice.content(path)) == (b"x", b"y")

    def test_copy_belongs_to_its_maker(self, alice: Client, bob: Client, home: str) -> None:
        """A copy of another's file belongs to who made it."""
        path = alice.stored(f"{home}/f", b"x")
        assert bob.post(f"{home}/g", query=f"copy_from={path}").status == 201
        assert bob.put(f"{home}/g", b"y").status == 200


class TestAdministrators:
    def test_everything(self, alice: Client, carol: Client, home: str) -> None:
        """An administrator may write, move, change and delete what is another's."""
        path = alice.stored(f"{home}/d/f", b"x")
        assert carol.put(path, b"y").status == 200
        assert carol.patch(path, name="g").status == 200
        assert carol.patch(f"{home}/d/g", mode="0600").status == 200
        assert carol.delete(f"{home}/d/g").status == 204
        assert carol.delete(f"{home}/d").status == 204

    def test_internal_proxy(self, daemon: Daemon, alice: Client, home: str) -> None:
        """The internal secret is accepted on the public API as internal-proxy, who may do everything."""
        proxy = Client(daemon.address, daemon.internal_secret)
        path = alice.stored(f"{home}/f", b"x")
        assert proxy.put(path, b"y").status == 200
        assert alice.head(path)["X-CallFS-Owner"] == "alice"
        proxy.stored(f"{home}/g")
        assert alice.head(f"{home}/g")["X-CallFS-Owner"] == "internal-proxy"
        proxy.close()


@pytest.mark.parametrize("user", ["alice", "bob"])
def test_root_takes_everyones_children(daemon: Daemon, user: str, home: str) -> None:
    """Every user may create in the root, which belongs to root, and delete only what is theirs."""
    client = daemon.client(user)
    path = client.stored(f"{home}-{user}")
    assert client.delete(path).status == 204
    client.close()
