"""After an adoption or a rebuild, each writer reaches their own files, and nobody else learns their names."""

import shutil

import pytest

from callfs.client import Client
from tests.acceptance.test_backup import command

USERS = ("ann", "ben", "eve")


def add_user(node, name, **options):
    """Add a stored user, who must get a home."""
    with Client(node.origin, node.keys["carol"]) as admin:
        user = admin.add_user(name, **options)
    assert user.home == f"/home/{name}", user.warning
    node.keys[name] = user.key


def share(node, path, *users):
    with Client(node.origin, node.keys["carol"]) as admin:
        admin.mkdir(path, private=True)
        admin.set_grants(path, {f"user:{user}": "write" for user in users})


def write(node, files):
    for path, user in files.items():
        assert node.client(user).put(path, path.encode()).status in (200, 201)


def check_writers(node, files):
    for path, writer in files.items():
        client = node.client(writer)
        assert client.content(path) == path.encode()
        assert [each for each in USERS if node.client(each).get(path).status == 200] == [writer]
        assert client.put(path, b"edited").status == 200
        client.delete(client.stored(f"{path}.new"))


def is_hidden(node, user, path):
    return node.client(user).get(f"{path}/").status in (403, 404)


@pytest.mark.parametrize("is_restricted", [True, False])
def test_an_adoption(start_daemon, tmp_path, is_restricted):
    node = start_daemon()
    for name in USERS:
        add_user(node, name, restricted=is_restricted)
    share(node, "/team", "ann", "ben")
    old = {"/team/plan": "ann", "/home/ben/deep/diary": "ben"}
    for path, user in old.items():
        node.client(user).stored(path, b"old")
    assert command(node, "backup", str(tmp_path / "backups")).returncode == 0
    share(node, "/lost", "ann", "ben")
    files = {"/team/new/a": "ann", "/team/new/deep/b": "ben", "/team/own/a": "ann", "/home/ann/new/a": "ann"}
    files |= {"/lost/a": "ann", "/lost/b": "ben", "/lost/of-ben/b": "ben"}
    write(node, files | old | {"/home/ann/new/gift": "carol"})
    node.terminate()
    for each in node.database.parent.glob(f"{node.database.name}*"):
        shutil.move(each, tmp_path / f"lost-{each.name}")
    assert command(node, "restore", str(tmp_path / "backups")).returncode == 0
    done = node.fsck("--adopt-unclaimed")
    assert done.returncode == 0, done.stderr
    assert "granted: /lost (user:ann write)" in done.stdout
    node.start()

    check_writers(node, files)
    (newer,) = (f"/{each}" for each in node.client("carol").names("/") if each.startswith("recovered-"))
    for path, writer in old.items():
        assert [each for each in USERS if node.client(each).get(newer + path).status == 200] == [writer]
        assert node.client(writer).content(newer + path) == path.encode()
    for path in ("/team/new", "/lost", newer, f"{newer}/team"):
        assert is_hidden(node, "eve", path)
    for path in ("/lost/of-ben", f"{newer}/home/ben/deep"):
        assert is_hidden(node, "ann", path)
    with Client(node.origin, node.keys["carol"]) as admin:
        admin.set_grants("/team", {"user:ben": None})
    assert is_hidden(node, "ben", "/team/new"), "the share still decides"


def test_a_rebuild(start_daemon):
    node = start_daemon()
    for name in USERS:
        add_user(node, name)
    share(node, "/team", "ann", "ben")
    share(node, "/customers/ann", "ann")
    share(node, "/customers/ben", "ben")
    files = {"/team/a": "ann", "/team/b": "ben", "/customers/ann/deep/a": "ann", "/customers/ben/b": "ben"}
    files |= {"/home/ann/a": "ann", "/home/ann/deep/a": "ann"}
    write(node, files | {"/home/ann/gift": "carol"})
    node.terminate()
    for each in node.database.parent.glob(f"{node.database.name}*"):
        each.unlink()
    assert node.fsck("--rebuild-metadata").returncode == 0
    node.start()
    for name in USERS:
        add_user(node, name, reuse_name=True)

    check_writers(node, files)
    assert all(is_hidden(node, "eve", path) for path in ("/team", "/customers", "/home/ann"))
    assert is_hidden(node, "ben", "/customers/ann")
    assert is_hidden(node, "bob", "/team")
    assert node.client("bob").put("/home/squatter/file", b"").status == 403
    assert node.fsck("--deep").returncode == 0
