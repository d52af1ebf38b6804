"""The commands for files, on a real daemon."""

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from callfs.cli.files import COMMANDS
from callfs.client import Client
from callfs.client.resumed_uploads import encode_metadata
from tests.cli.files.conftest import Run
from tests.support.daemon import Daemon, callfs
from tests.support.forking import child_environment


def a_tree(folder: Path) -> None:
    """A folder with names whose order differs from that of its folders."""
    for name in ("a/x", "a-b", "a0", "a/deep/er/y", "Grüße 😀/z", "%41"):
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(name)
    (folder / "empty").mkdir()


def contents(folder: Path) -> dict[str, str | None]:
    """Every path in a folder, with the text of files."""
    return {
        str(path.relative_to(folder)): path.read_text() if path.is_file() else None for path in folder.rglob("*")
    }


def test_there_and_back(run: Run, folder: Path, home: str) -> None:
    """A folder comes back as it was, and a second run goes on with the same one."""
    a_tree(folder / "tree")
    for _ in range(2):
        run("put", "tree", f"{home}/tree")
        run("get", f"{home}/tree", "back/")
    assert contents(folder / "back" / "tree") == contents(folder / "tree")
    assert (folder / "back/tree/a0").stat().st_mtime_ns // 1000 == (folder / "tree/a0").stat().st_mtime_ns // 1000


def test_into_a_directory(run: Run, folder: Path, home: str) -> None:
    """Files go into a directory that is there, and else get its name."""
    (folder / "f").write_text("f")
    (folder / "g").write_text("g")
    run("put", "f", f"{home}/new")
    assert run("cat", f"{home}/new").stdout == "f"
    run("put", "f", "g", home)
    run("put", "f", "g", f"{home}/new", status=2)
    assert run("ls", home).stdout.split() == ["f", "g", "new"]
    (folder / "here").mkdir()
    run("get", f"{home}/?", "here")
    assert contents(folder / "here") == {"f": "f", "g": "g"}


def test_look(run: Run, folder: Path, home: str) -> None:
    """ls and tree show names; with --json the entries as the API has them."""
    a_tree(folder / "tree")
    run("put", "tree", f"{home}/")
    assert run("ls", f"{home}/tree").stdout.splitlines() == ["%41", "Grüße 😀/", "a/", "a-b", "a0", "empty/"]
    entries = [json.loads(line) for line in run("ls", "-r", "--json", home).stdout.splitlines()]
    assert entries[1]["path"] == f"{home}/tree/%41"
    assert (entries[1]["size"], entries[1]["owner"], entries[1]["mode"]) == (3, "alice", "0644")
    assert run("tree", home).stdout.endswith("\n6 directories, 6 files, 36 B\n")


def test_change(run: Run, folder: Path, home: str) -> None:
    """Files are copied, moved and removed on the server, and nothing is replaced without --force."""
    a_tree(folder / "tree")
    run("put", "tree", f"{home}/")
    run("cp", "-r", f"{home}/tree", f"{home}/copy")
    run("cp", f"{home}/tree/a0", f"{home}/copy/a0", status=5)
    run("cp", "--force", f"{home}/tree/a-b", f"{home}/copy/a0")
    assert run("cat", f"{home}/copy/a0").stdout == "a-b"
    run("mv", f"{home}/copy", f"{home}/tree")
    assert "copy/" in run("ls", f"{home}/tree").stdout.split()
    run("rm", f"{home}/tree", status=5)
    run("rm", "-r", f"{home}/t*")
    run("mkdir", f"{home}/x/y")
    assert run("ls", "-r", home).stdout.split() == ["x/", "x/y/"]


def test_share_a_directory(run: Run, folder: Path, home: str) -> None:
    """A directory is shared, its links are listed with what is above it, and taken back."""
    a_tree(folder / "tree")
    run("put", "tree", f"{home}/")
    assert "/download/" in run("share", f"{home}/tree", "--uses", "2").stdout
    own = json.loads(run("share", home, "--list", "--json").stdout)
    assert (own["path"], own["max_uses"], own["uses"]) == (f"{home}/tree", 2, 0)
    run("share", home, "--end")
    assert run("share", home, "--list").stdout == ""


def test_links_of_all_users(run: Run, files: Client, home: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Administrators list and revoke all links. A link whose file is no longer visible is revoked by its ID."""
    files.write(f"{home}/f", b"f")
    for user in ("alice", "bob", "bob"):
        run("share", f"{home}/f", user=user)
    run("share", home, "--list", "--all", status=4)
    listed = run("share", home, "--list", "--all", user="carol").stdout.splitlines()
    assert sorted(line.split()[4] for line in listed) == ["alice", "bob", "bob"]
    files.change(home, mode=0o700)
    hidden = re.findall(r"no longer visible; ID (\S+)\)", run("share", "--list", user="bob").stdout)
    assert len(run("share", "--end", f"--id={hidden[-1]}", user="bob").stdout.splitlines()) == 1
    assert len(run("share", home, "--end", "--all", user="carol").stdout.splitlines()) == 2
    assert "nothing was revoked" in run("share", home, "--end").stderr
    for _ in range(3):
        files.share(f"{home}/f")
    monkeypatch.setattr("callfs.client.base.PAGE_ENTRIES", 2)
    assert [own.path for own in files.links()].count(f"{home}/f") == 3


def test_unfinished_uploads(run: Run, alice, home: str) -> None:
    """Users see their own unfinished uploads, and administrators can delete anyone's."""
    headers = {"Upload-Length": "2048", "Upload-Metadata": encode_metadata({"path": f"{home}/f"})}
    assert alice.request("POST", "/v1/uploads", b"", headers).status == 201
    (line,) = [line for line in run("upload", "list").stdout.splitlines() if home in line]
    upload_id, *columns = line.split()
    assert columns[:5] == ["alice", "0", "B", "2.0", "KiB"]
    assert home not in run("upload", "list", user="bob").stdout
    run("upload", "delete", upload_id, user="bob", status=3)
    assert upload_id in run("upload", "list", "--all", "--json", user="carol").stdout
    run("upload", "delete", upload_id, user="carol")
    assert home not in run("upload", "list").stdout
    assert "callfs put" in run("upload", "photo.jpg", status=2).stderr


def test_patterns_never_surprise(run: Run, folder: Path, home: str) -> None:
    """A name that has a sign of patterns itself is meant itself, and brackets are ordinary signs."""
    for name in ("a*", "ab", "c[1]", "c1"):
        (folder / name).write_text(name)
        run("put", name, f"{home}/{name}")
    run("rm", f"{home}/a*")
    run("rm", f"{home}/c[1]")
    run("rm", f"{home}/c[1]", status=3)
    assert run("ls", home).stdout.split() == ["ab", "c1"]


def test_same_names(run: Run, folder: Path, home: str) -> None:
    """Two files of one name don't replace each other in one directory: nothing is moved then."""
    for name in ("a/f", "b/f"):
        (folder / name).parent.mkdir()
        (folder / name).write_text(name)
    run("put", "a", "b", f"{home}/")
    run("mkdir", f"{home}/all")
    assert "multiple sources are named f" in run("put", "a/f", "b/f", f"{home}/all", status=2).stderr
    run("mv", "--force", f"{home}/?/f", f"{home}/all", status=2)
    run("cp", "--force", f"{home}/a/f", f"{home}/b/f", f"{home}/all", status=2)
    run("get", f"{home}/?/f", "a", status=2)
    assert run("cat", f"{home}/a/f", f"{home}/b/f").stdout == "a/fb/f"
    assert run("ls", f"{home}/all").stdout == ""
    run("put", "a/f", "./a/f", f"{home}/all/")
    assert run("ls", f"{home}/all").stdout == "f\n"


def test_one_of_several_is_named_like_the_target(run: Run, folder: Path, home: str) -> None:
    """It goes into the target like the others: merged with it, its files would take the place of theirs."""
    (folder / "docs").mkdir()
    (folder / "docs" / "f").write_text("inner")
    (folder / "f").write_text("outer")
    run("mkdir", f"{home}/docs")
    run("put", "docs", "f", f"{home}/docs")
    assert run("cat", f"{home}/docs/docs/f", f"{home}/docs/f").stdout == "innerouter"
    (folder / "back" / "docs").mkdir(parents=True)
    run("get", f"{home}/docs/docs", f"{home}/docs/f", "back/docs")
    assert contents(folder / "back" / "docs") == {"docs": None, "docs/f": "inner", "f": "outer"}


def test_sources_behind_a_link(run: Run, folder: Path, home: str) -> None:
    """Two files whose paths only look like one aren't taken for one."""
    (folder / "far" / "inner").mkdir(parents=True)
    (folder / "link").symlink_to("far/inner")
    for name in ("f", "far/f"):
        (folder / name).write_text(name)
    assert "multiple sources are named f" in run("put", "f", "link/../f", f"{home}/", status=2).stderr
    run("put", "link", "link/..", f"{home}/")
    assert run("ls", home).stdout == "far/\nlink/\n"


def test_copies_keep_modification_times(run: Run, files: Client, folder: Path, home: str) -> None:
    """As with put and get, a photo keeps its date."""
    (folder / "photo").write_text("text")
    os.utime(folder / "photo", (1.55e9, 1.55e9))
    run("put", "photo", f"{home}/docs/")
    run("cp", f"{home}/docs/photo", f"{home}/single")
    run("cp", "-r", f"{home}/docs", f"{home}/tree")
    assert {files.stat(f"{home}/{name}").mtime.timestamp() for name in ("single", "tree/photo")} == {1.55e9}


def test_copy_of_a_path_with_a_dot(run: Run, folder: Path, home: str) -> None:
    """The source of a copy can be written in any way that the server understands."""
    (folder / "f").write_text("text")
    run("put", "f", f"{home}/docs/")
    run("cp", "-r", f"{home}/docs/.", f"{home}/copy")
    assert run("cat", f"{home}/copy/f").stdout == "text"


def test_one_of_several_stays(run: Run, folder: Path, home: str) -> None:
    """A directory that isn't empty is told, and all others that the pattern means are removed."""
    for name in ("a", "b/f", "c"):
        (folder / "t" / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / "t" / name).write_text(name)
    run("put", "t", f"{home}/")
    run("rm", f"{home}/t/*", status=5)
    assert run("ls", f"{home}/t").stdout == "b/\n"


def test_one_of_several_is_missing(run: Run, folder: Path, home: str) -> None:
    """What isn't there is told, and all others are moved."""
    for name in "ac":
        (folder / name).write_text(name)
    run("put", "a", "b", "c", f"{home}/", status=3)
    assert run("ls", home).stdout.split() == ["a", "c"]
    run("get", f"{home}//a", f"{home}/b", f"{home}/c", "back/", status=3)
    assert contents(folder / "back") == {"a": "a", "c": "c"}


def test_copy_of_a_tree_that_is_closed_in_part(run: Run, folder: Path, home: str, daemon: Daemon) -> None:
    """What the user may not see isn't left out in silence; and no directory is copied into itself."""
    a_tree(folder / "tree")
    run("put", "tree", f"{home}/")
    with Client(daemon.origin, daemon.keys["alice"], tls=daemon.trust()) as alice:
        alice.change(f"{home}/tree/a", mode=0o700)
    bob = {"CALLFS_CLIENT_URL": daemon.origin, "CALLFS_CLIENT_KEY": daemon.keys["bob"]}
    ran = callfs("cp", "-r", f"{home}/tree", f"{home}-of-bob", environment=bob, folder=folder)
    assert (ran.returncode, f"{home}/tree/a" in ran.stderr) == (4, True), ran.stderr
    ran = callfs("ls", "-r", home, environment=bob)
    assert (ran.returncode, f"{home}/tree/a" in ran.stderr) == (4, True), ran.stderr
    for target in (f"{home}/tree/x", f"{home}/./tree/x"):
        assert "into itself" in run("cp", "-r", f"{home}/tree", target, status=2).stderr
    assert "into itself" in run("cp", "-r", "/", f"{home}/all", status=2).stderr


@pytest.mark.parametrize(
    ("arguments", "status"),
    [
        (("cat", "/nothing"), 3),
        (("get", "/nothing"), 3),
        (("put", "nothing", "/x"), 3),
        (("ls", "unknown:/"), 2),
        (("sync", "a", "b"), 2),
        (("share", "/x", "--for", "soon"), 2),
    ],
)
def test_statuses(run: Run, arguments: tuple[str, ...], status: int) -> None:
    """Scripts learn from the status what kind of failure it was, people from one line."""
    ran = run(*arguments, status=status)
    assert ran.stderr
    assert "Traceback" not in ran.stderr


def test_share(run: Run, folder: Path, home: str) -> None:
    """The link is all that comes on standard output."""
    (folder / "f").write_text("f")
    run("put", "f", f"{home}/f")
    assert re.fullmatch(r"http://\S+/download/\S+\n", run("share", f"{home}/f").stdout)
    assert "valid for unlimited uses" in run("share", f"{home}/f", "--for", "1y", "--uses", "0").stderr
    assert "gallery" not in run("share", f"{home}/f").stderr + run("share", home, "--uses", "0").stderr
    assert "For a gallery, add --uses 0" in run("share", home).stderr
    assert "download  unlimited" in run("share", home, "--list").stdout


def test_login(daemon: Daemon, tmp_path: Path) -> None:
    """Keys are kept for their owner alone, and only those that the server knows."""
    environment = child_environment({"XDG_CONFIG_HOME": str(tmp_path)})

    def run(*arguments: str, given: str = "") -> subprocess.CompletedProcess[str]:
        command = [sys.executable, "-m", "callfs", *arguments]
        return subprocess.run(command, input=given, env=environment, capture_output=True, text=True, timeout=60)

    assert run("ls").returncode == 2
    assert run("login", daemon.origin, "-n", "a", given="wrong\n").returncode == 4
    for name, user in (("a", "alice"), ("b", "bob")):
        assert run("login", daemon.origin, "-n", name, given=f"{daemon.keys[user]}\n").returncode == 0
    store = tmp_path / "callfs" / "servers.json"
    assert store.stat().st_mode & 0o777 == 0o600
    assert run("login").stdout == f"a  {daemon.origin}\nb  {daemon.origin}\n"
    assert run("ls", "b:/").returncode == 0
    assert run("ls").returncode == 2
    assert run("login", "--forget", "-n", "b").returncode == 0
    assert run("ls").returncode == 0


def test_logins_at_once(daemon: Daemon, tmp_path: Path) -> None:
    """A server that is told while another login waits for its key is kept."""
    environment = child_environment({"XDG_CONFIG_HOME": str(tmp_path)})
    key = f"{daemon.keys['alice']}\n".encode()

    def begun(name: str) -> subprocess.Popen[bytes]:
        command = [sys.executable, "-m", "callfs", "login", daemon.origin, "-n", name]
        return subprocess.Popen(command, stdin=subprocess.PIPE, env=environment)

    with begun("a") as waiting:
        assert waiting.stdin is not None
        with begun("b") as other:
            other.communicate(key, 60)
        waiting.communicate(key, 60)
    assert set(json.loads((tmp_path / "callfs" / "servers.json").read_bytes())) == {"a", "b"}


def test_files_of_editors(daemon: Daemon, tmp_path: Path) -> None:
    """A key comes with a line end or a byte order mark, too; a damaged list of servers can be replaced."""
    environment = {"CALLFS_CLIENT_URL": daemon.origin, "CALLFS_CLIENT_KEY": f"\ufeff{daemon.keys['alice']}\r\n"}
    assert callfs("ls", environment=environment).returncode == 0
    store = tmp_path / "callfs" / "servers.json"
    store.parent.mkdir()
    environment = {"XDG_CONFIG_HOME": str(tmp_path)}
    store.write_text(json.dumps({"default": {"url": daemon.origin, "key": daemon.keys["alice"]}}), "utf-8-sig")
    assert callfs("ls", environment=environment).returncode == 0
    store.write_text("{")
    assert "remove it and log in again" in callfs("ls", environment=environment).stderr


def test_commands_start_fast() -> None:
    """A command loads nothing of the server, and no library but the one of the command line."""
    code = (
        "import sys; from callfs.cli import main; [main.get_command(None, name) for name in sys.argv[1:]]; "
        "print(*sorted({name.split('.')[0] for name in sys.modules} - sys.stdlib_module_names)); "
        "print(*sorted(name for name in sys.modules if name.startswith('callfs.')))"
    )
    ran = subprocess.run(
        [sys.executable, "-I", "-c", code, *COMMANDS], capture_output=True, text=True, check=True, timeout=60
    )
    libraries, own = ran.stdout.splitlines()
    assert {"click", "callfs"} <= set(libraries.split())
    assert not {"twisted", "msgspec", "yaml", "klein"} & set(libraries.split())
    others = {name for name in own.split() if name.split(".")[1] not in ("cli", "client")}
    shared = {f"callfs.{name}" for name in ("errors", "media_types", "paths", "patterns", "runtime.variables")}
    assert others - shared - {"callfs.migrations", "callfs.migrations.logins"} <= {
        f"callfs.runtime{name}"
        for name in ("", ".quantities", ".durable_files", ".imports", ".mounts", ".disk_check", ".file_owner")
    } | {"callfs.runtime.file_status", "callfs.runtime.portable", "callfs.runtime.tls_client"}


def test_ls_loads_only_what_it_uses(daemon: Daemon) -> None:
    """A dataclass or a default argument can resolve a lazy import by accident."""
    variables = {"CALLFS_CLIENT_URL": daemon.origin, "CALLFS_CLIENT_KEY": daemon.keys["alice"]}
    if daemon.secure:
        variables["CALLFS_CLIENT_CA_FILE"] = str(daemon.cert_path)
    code = "import sys; from callfs.cli import main; main(['ls'], standalone_mode=False); print(*sys.modules)"
    ran = subprocess.run(
        [sys.executable, "-I", "-c", code], env=variables, capture_output=True, text=True, check=True, timeout=60
    )
    loaded = set(ran.stdout.splitlines()[-1].split())
    assert not loaded & {"asyncio", "concurrent.futures", "decimal", "difflib", "hashlib", "logging", "random"}
    assert ("ssl" in loaded) == daemon.secure
    assert not [name for name in loaded if name.startswith("callfs.client.values.")]


@pytest.mark.parametrize("command", ["get", "put", "cp", "rm"])
def test_everyday_commands_start_without_rare_values(command: str) -> None:
    code = f"import sys; from callfs.cli import main; main.get_command(None, {command!r}); print(*sys.modules)"
    ran = subprocess.run([sys.executable, "-I", "-c", code], capture_output=True, text=True, check=True, timeout=60)
    assert not [name for name in ran.stdout.split() if name.startswith("callfs.client.values.")]


def test_help_is_whole() -> None:
    """Every command says what its exit status means."""
    for command in COMMANDS:
        assert "Exit status" in callfs(command, "--help").stdout


def test_share_prints_addresses_again(run, home):
    url = run("share", home).stdout.strip()
    assert run("share", home, "--list", "--addresses").stdout.split()[-1] == url
    assert json.loads(run("share", home, "--list", "--addresses", "--json").stdout)["url"] == url
    run("share", home, "--end", "--addresses", status=2)


def test_mv_replaces_a_directory_only_on_request(run: Run, files: Client, home: str) -> None:
    new, site = f"{home}/new", f"{home}/site"
    files.write(f"{new}/1", b"")
    run("mv", "-T", "--replace-directory", new, site)
    files.write(f"{new}/2", b"")
    files.share(new)
    for options in (["-T"], ["-T", "--force"]):
        assert "--replace-directory" in run("mv", *options, new, site, status=5).stderr
    assert "needs -T" in run("mv", "--replace-directory", new, site, status=2).stderr
    for sources in ([new, site], [f"{home}/*"]):
        assert "one source" in run("mv", "-T", *sources, f"{home}/other", status=2).stderr
    assert run("ls", "-r", site).stdout == "1\n"
    assert f"the links to {new} have ended (1)" in run("mv", "-T", "--replace-directory", new, f"{site}/").stderr
    assert run("ls", "-r", home).stdout.split() == ["site/", "site/2"]
    files.mkdir(new)
    run("mv", "-Tf", site, new)
    assert run("ls", "-r", home).stdout.split() == ["new/", "new/2"]


def test_mv_reports_changes_of_access(run: Run, files: Client, home: str) -> None:
    for name in ("a", "team/a"):
        files.write(f"{home}/{name}", b"")
    files.change(f"{home}/team", mode=0o700)
    files.set_grants(f"{home}/team", {"user:bob": "read"})
    files.share(f"{home}/team/a")
    files.write(f"{home}/secret", b"", private=True)
    files.write(f"{home}/linked", b"")
    files.share(f"{home}/linked")
    assert "links to the replaced file have ended (1)" in run("mv", "-f", f"{home}/secret", f"{home}/linked").stderr
    moved = run("mv", "--force", f"{home}/a", f"{home}/team/")
    assert moved.stdout == ""
    assert [line.partition("/team/a")[2] for line in moved.stderr.splitlines()] == [
        f" is now shared with alice's link to {home}/team/a, user:bob",
        " is no longer shared with unrestricted users",
    ]
    assert run("mv", f"{home}/team/a", f"{home}/team/inner/").stderr == ""
