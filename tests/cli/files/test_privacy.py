"""Private files and directories stay private when they are copied, and ``chmod`` and ``chown``."""

import json
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from callfs.cli.files.transfer_pool import TransferPool
from callfs.client import Client, FileNotFound, PermissionDenied
from tests.cli.files.conftest import Run, create
from tests.support.daemon import Daemon


@pytest.fixture(autouse=True)
def usual_umask() -> Iterator[None]:
    """New local files are readable by all users."""
    before = os.umask(0o022)
    yield
    os.umask(before)


@pytest.fixture
def tree(folder: Path) -> Path:
    """A local directory with a public file, a private file and a private directory."""
    root = create(folder / "t", "public", "key", "diary/page")
    (root / "key").chmod(0o640)
    (root / "diary").chmod(0o711)
    return root


def remote_private(files: Client, root: str) -> set[str]:
    return {entry.path[len(root) + 1 :] for entry in files.list(root, recursive=True) if entry.is_private}


def local_private(root: Path) -> set[str]:
    return {str(path.relative_to(root)) for path in root.rglob("*") if not path.stat().st_mode & 0o077}


@pytest.mark.usefixtures("tree")
def test_both_directions(run: Run, files: Client, folder: Path, home: str) -> None:
    """New copies of private entries are private."""
    run("put", "t", "t/key", home)
    assert remote_private(files, home) == {"key", "t/key", "t/diary"}
    run("get", f"{home}/t", f"{home}/key", f"{home}/t/diary/page", "back/")
    assert local_private(folder / "back") == {"key", "page", "t/key", "t/diary"}


def test_existing_downloads_are_restricted(run: Run, files: Client, folder: Path, tree: Path, home: str) -> None:
    """A local copy becomes private, whether or not its content changes, and no copy becomes public."""
    run("sync", "--default-modes", "t", f":{home}")
    run("sync", f":{home}", "back")
    assert remote_private(files, home) == local_private(folder / "back") == set()
    files.write(f"{home}/public", b"now secret")
    run("chmod", "o-r", *(f"{home}/{name}" for name in ("public", "key", "diary")))
    assert "chmod   key" in run("sync", "--dry-run", f":{home}", "back").stdout
    assert local_private(folder / "back") == set()
    for _ in range(2):
        run("sync", f":{home}", "back")
        assert local_private(folder / "back") == {"public", "key", "diary"}
        run("chmod", "o+r", f"{home}/public")
        files.write(f"{home}/public", b"public again")


def test_target_that_belongs_to_another_user(run: Run, files: Client, tree: Path, home: str) -> None:
    """If a directory cannot be made private, its entries are, and the command says so."""
    files.mkdir(f"{home}/diary")
    assert "cannot make" in run("put", "--private", "t/diary", home, user="bob", status=4).stderr
    assert remote_private(files, home) == {"diary/page"}


def test_shared_local_directory_keeps_its_mode(run: Run, folder: Path, tree: Path, home: str) -> None:
    """A directory such as /tmp is not made private; the entries that are copied into it are."""
    run("put", "t", home)
    (create(folder, "tmp/") / "tmp").chmod(0o1777)
    run("sync", f":{home}/t/diary", "tmp")
    assert ((folder / "tmp").stat().st_mode & 0o7777, local_private(folder / "tmp")) == (0o1777, {"page"})


def test_disk_without_modes(run: Run, tree: Path, home: str, exfat: Path) -> None:
    """A private file on a disk without modes is reported, unless an ancestor keeps other users out."""
    run("put", "t", home)
    tree.parents[1].chmod(0o700)
    run("get", f"{home}/t", str(exfat))
    assert "made private" not in run("sync", f":{home}/t", f"{exfat}/t").stdout
    public = Path(*exfat.parts[:4], "mnt")
    assert run("get", f"{home}/t", f"{public}/again", status=4).stderr.count("other users can read it") == 3
    assert (public / "again" / "key").read_text() == "key"


@pytest.mark.usefixtures("tree")
@pytest.mark.parametrize("server", ["", "other:"])
def test_cp(run: Run, files: Client, daemon: Daemon, tmp_path: Path, home: str, server: str) -> None:
    """A copy on the same or another server is as private as its source, counting ancestors."""
    (create(tmp_path, "config/callfs/") / "config/callfs/servers.json").write_text(
        json.dumps({"other": {"url": daemon.origin, "key": daemon.keys["alice"]}})
    )
    run("put", "t", home)
    files.write(f"{home}/t/diary/2026/entry", b"entry")
    files.write(f"{home}/copy/page", b"public")
    run("cp", "-rf", f"{home}/t", f"{home}/t/diary/2026", f"{home}/t/diary/page", f"{server}{home}/copy")
    assert remote_private(files, f"{home}/copy") >= {"t/key", "t/diary", "2026", "page"}
    assert run("cat", f"{home}/copy/t/public", user="bob").stdout == "public"


@pytest.mark.parametrize(
    "command",
    [
        "put f HOME/copy",
        "put --default-modes f HOME/copy",
        "get HOME/f copy",
        "get --default-modes HOME/f copy",
        "cp -f HOME/f HOME/copy",
        "cp -f HOME/f other:HOME/copy",
    ],
)
def test_file_that_becomes_private_while_queued(
    run: Run, files: Client, daemon: Daemon, folder: Path, home: str, monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    """The mode at the start of the transfer counts too, not only the one in the listing."""
    (create(folder.parent, "config/callfs/") / "config/callfs/servers.json").write_text(
        json.dumps({"other": {"url": daemon.origin, "key": daemon.keys["alice"]}})
    )
    create(folder, "f", "copy")
    run("put", "f", *["copy"] * (not command.startswith("put")), home)  # a local mode counts only for a new file
    submit = TransferPool.submit

    def restrict_and_submit(*arguments):
        (folder / "f").chmod(0o600)
        files.change(f"{home}/f", mode=0o600)
        submit(*arguments)

    monkeypatch.setattr(TransferPool, "submit", restrict_and_submit)
    run(*command.replace("HOME", home).split())
    private = local_private(folder) if command.startswith("get") else remote_private(files, home)
    assert ("copy" in private) == ("--default-modes" not in command)


def test_mode_changes_are_reported(run: Run, files: Client, folder: Path, tree: Path, home: str) -> None:
    """Each existing entry that is made private is listed and counted. The target itself is always named."""
    tree.chmod(0o700)
    run("put", "t", home)
    back = create(folder / "back", "diary/", "key")
    (back / "diary").chmod(0o751)
    (back / "key").write_text("outdated")
    for option in ("--dry-run", "--verbose"):
        *lines, summary = run("sync", option, f":{home}/t", "back").stdout.splitlines()
        assert {line for line in lines if "chmod" in line} == {"chmod   ./", "chmod   diary/", "chmod   key"}
        assert summary.endswith(", 3 made private.")
    assert "chmod" not in run("sync", "-v", f":{home}/t", "back").stdout
    back.chmod(0o755)
    assert "made back private" in run("sync", f":{home}/t", "back").stderr
    back.chmod(0o1777)
    assert "chmod   ./" not in run("sync", "-n", f":{home}/t", "back").stdout
    assert "chmod   ./" not in run("sync", "-n", "t", ":/").stdout


@pytest.mark.usefixtures("tree")
def test_chmod(run: Run, files: Client, home: str) -> None:
    """Modes are octal or symbolic, and an entry that cannot be changed does not stop the others."""
    run("put", "t", home)
    run("chmod", "-R", "u=rwX,go=rX", f"{home}/t")
    assert {(entry.is_directory, entry.mode) for entry in files.list(home, recursive=True)} == {
        (True, 0o755),
        (False, 0o644),
    }
    run("put", "t/public", f"{home}/t/a-bob", user="bob")
    assert f"{home}/t/a-bob" in run("chmod", "o-r", f"{home}/t/*", status=4).stderr
    assert remote_private(files, f"{home}/t") == {"diary", "key", "public"}
    run("chmod", "600", f"{home}/t/key")
    assert files.stat(f"{home}/t/key").mode == 0o600


@pytest.mark.usefixtures("tree")
def test_chown(run: Run, files: Client, home: str) -> None:
    """Administrators change owners, and are warned about a user who does not exist."""
    run("put", "t", home)
    assert "only administrators" in run("chown", "bob", f"{home}/t", status=4).stderr
    assert "did you mean bob?" in run("chown", "bobb", f"{home}/t", user="carol").stderr
    assert files.stat(f"{home}/t").owner == "bobb"
    assert run("chown", "-R", "bob", f"{home}/t", user="carol").stderr == ""
    assert {line.split()[1] for line in run("ls", "-lr", home, user="bob").stdout.splitlines()} == {"bob"}


def test_whoami(run: Run, files: Client, daemon: Daemon) -> None:
    """Every user can see who they are, and only administrators can see who else exists."""
    assert run("whoami").stdout == f"alice on {daemon.origin}\n"
    assert json.loads(run("whoami", "--json", user="carol").stdout)["is_admin"] is True
    with pytest.raises(PermissionDenied):
        files.users()


@pytest.mark.parametrize("command", ["put", "sync", "cp"])
@pytest.mark.parametrize("private", ["above", "above/t", "above/t/diary", "new", "existing"])
def test_private_directory_moved_during_a_transfer(run, files, folder, home, monkeypatch, command, private):
    create(folder / "t", "diary/a", "diary/b", "diary/later/c")
    (folder / "t/diary/b").chmod(0o600)
    if private == "existing":  # only a private source on the server closes it
        files.mkdir(f"{home}/above/t/diary", private=command != "cp")
    if private in ("new", "existing"):  # the command makes the directory private
        (folder / "t/diary").chmod(0o700)
        private = "above/t/diary"
    else:
        files.mkdir(f"{home}/{private}", private=True)
    run("put", "t", home)
    if command == "cp":  # the server would copy a new directory by itself
        files.mkdir(f"{home}/above/t")
    submit = TransferPool.submit

    def move_first(*arguments):
        monkeypatch.setattr(TransferPool, "submit", submit)
        files.move(f"{home}/{private}", f"{home}/moved")
        submit(*arguments)

    monkeypatch.setattr(TransferPool, "submit", move_first)
    arguments = {
        "put": ("t", f"{home}/above/"),
        "sync": ("t", f":{home}/above/t"),
        "cp": ("-r", f"{home}/t", f"{home}/above/"),
    }
    result = run(command, *arguments[command], status=None)
    with pytest.raises(FileNotFound):
        files.stat(f"{home}/{private}")
    assert result.returncode != 0
    assert f"the private directory {home}/{private} was moved" in result.stderr


def test_private_directory_moved_while_standard_input_is_read(run, files, home, monkeypatch):
    files.mkdir(f"{home}/private", private=True)
    write = Client.write

    def move_first(*arguments, **options):
        files.move(f"{home}/private", f"{home}/moved")
        return write(*arguments, **options)

    monkeypatch.setattr(Client, "write", move_first)
    assert run("put", "-", f"{home}/private/dump", status=None).returncode != 0
    assert [entry.name for entry in files.list(home)] == ["moved"]
