"""``callfs sync``."""

import errno
import json
import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from callfs.cli.files.copiers import Downloader, Uploader
from callfs.cli.files.excludes import Excludes
from callfs.cli.files.failures import Failures, UsageFailure
from callfs.cli.files.local_tree import LocalTree
from callfs.cli.files.remote_tree import RemoteTree
from callfs.cli.files.sync import Synchronizer, SyncOptions
from callfs.cli.files.transfer_pool import TransferPool
from callfs.cli.files.trees import Item, Kind
from callfs.client import AuthenticationFailed, Client, ConnectionFailed
from callfs.client.fsspec_adapter import CallFSFileSystem
from tests.cli.files.conftest import Run, create
from tests.cli.files.test_commands import a_tree, contents
from tests.support.daemon import Daemon, callfs


@pytest.fixture
def tree(folder: Path) -> Path:
    """A local folder with this and that."""
    a_tree(folder / "tree")
    return folder / "tree"


def test_both_ways(run: Run, folder: Path, tree: Path, home: str) -> None:
    """Changes, new files and deleted ones arrive in both directions; the second run moves nothing."""
    run("sync", "tree", f":{home}/t")
    run("sync", f":{home}/t", "back")
    assert contents(folder / "back") == contents(tree)
    (tree / "a0").write_text("changed")
    (tree / "new").write_text("new")
    shutil.rmtree(tree / "a")
    assert "1 deleted" in run("sync", "--delete", "tree", f":{home}/t").stdout
    run("sync", "--delete", f":{home}/t", "back")
    assert contents(folder / "back") == contents(tree)
    assert run("sync", "--delete", "tree", f":{home}/t").stdout.startswith(
        "0 files copied (0 B), 0 deleted, 5 unchanged"
    )


def test_same_size_and_another_time(run: Run, tree: Path, home: str) -> None:
    """Where only the time is another one, the content decides, and afterwards the time is the same."""
    run("sync", "tree", f":{home}/t")
    os.utime(tree / "a0", (1, 1))
    (tree / "a-b").write_text("b-a")
    assert run("sync", "tree", f":{home}/t").stdout.startswith("1 file copied (3 B)")
    assert run("cat", f"{home}/t/a-b").stdout == "b-a"
    assert run("sync", "tree", f":{home}/t").stdout.startswith("0 files copied")
    assert '"mtime": "1970-01-01T00:00:01Z"' in run("ls", "--json", f"{home}/t/a0").stdout


def test_dry_run(run: Run, tree: Path, home: str) -> None:
    """It says what would be done, and does nothing."""
    run("sync", "tree", f":{home}/t")
    (tree / "a0").write_text("changed")
    shutil.rmtree(tree / "a")
    said = run("sync", "--dry-run", "--delete", "tree", f":{home}/t").stdout.splitlines()
    assert said[:2] == ["copy    a0", "delete  a/"]
    assert run("cat", f"{home}/t/a0", f"{home}/t/a/x").stdout == "a0a/x"


def test_nothing_is_deleted_after_an_error(run: Run, tree: Path, home: str) -> None:
    """What couldn't be read isn't taken for deleted."""
    run("sync", "tree", f":{home}/t")
    (tree / "a0").unlink()
    (tree / "a-b").rename(tree / "a\\b")
    assert "nothing was deleted" in run("sync", "--delete", "tree", f":{home}/t", status=1).stderr
    assert run("cat", f"{home}/t/a0").stdout == "a0"
    shutil.rmtree(tree / "a")
    (tree / "a").write_text("file")
    run("sync", "--delete", "tree", f":{home}/t", status=1)
    assert run("cat", f"{home}/t/a/x").stdout == "a/x"


def test_empty_source(run: Run, folder: Path, tree: Path, home: str) -> None:
    """A source without anything, such as a disk that isn't mounted, deletes nothing; nor does one that is gone."""
    run("sync", "tree", f":{home}/t")
    (folder / "nothing").mkdir()
    assert "source is empty" in run("sync", "--delete", "nothing", f":{home}/t", status=2).stderr
    run("sync", "--delete", "missing", f":{home}/t", status=3)
    assert run("cat", f"{home}/t/a0").stdout == "a0"


def test_what_is_left_out_is_not_deleted(run: Run, folder: Path, tree: Path, home: str) -> None:
    """A folder that was moved away, with a link in its place, stays on the server."""
    run("sync", "tree", f":{home}/t")
    (tree / "a").rename(folder / "elsewhere")
    (tree / "a").symlink_to(folder / "elsewhere")
    ran = run("sync", "--delete", "tree", f":{home}/t", status=1)
    assert " 0 deleted" in ran.stdout
    assert ran.stderr == "callfs sync: tree/a: skipped because it is a symlink to a directory\n"
    assert run("cat", f"{home}/t/a/x").stdout == "a/x"


@pytest.mark.tools
@pytest.mark.parametrize("options", [[], ["--two-way"]])
def test_names_in_a_latin_1_locale(daemon: Daemon, files: Client, tmp_path: Path, home: str, options) -> None:
    subprocess.run(["localedef", "-i", "de_DE", "-f", "ISO-8859-1", tmp_path / "de_DE.ISO-8859-1"], check=True)
    environment = {
        "CALLFS_CLIENT_URL": daemon.origin,
        "CALLFS_CLIENT_KEY": daemon.keys["alice"],
        "HOME": str(tmp_path),
        "LOCPATH": str(tmp_path),
        "LC_ALL": "de_DE.ISO-8859-1",
    }
    if daemon.secure:
        environment["CALLFS_CLIENT_CA_FILE"] = str(daemon.cert_path)
    source = create(tmp_path / "source", "caf")
    (source / "caf").rename(source / os.fsdecode(b"caf\xe9"))

    def sync():
        return callfs("sync", *options, str(source), f":{home}/t", environment=environment, fresh=True)

    done = sync()
    assert (done.returncode, "although the locale uses ISO-8859-1" in done.stderr) == (1, True), done.stderr
    advice = re.search("'(convmv .*) DIRECTORY'", done.stderr)[1]
    subprocess.run([*advice.split(), source], check=True, capture_output=True)
    assert sync().returncode == 0
    assert files.exists(f"{home}/t/caf\xe9")


def test_names_that_are_not_utf8(run: Run, tree: Path, home: str) -> None:
    """They are told, as programs can read it, and all others are copied."""
    (tree / os.fsdecode(b"\xff")).write_text("odd")
    ran = run("sync", "--json", "tree", f":{home}/t", status=1)
    assert json.loads(ran.stdout.splitlines()[-1])["path"] == "\udcff"
    assert "Traceback" not in ran.stderr
    assert run("cat", f"{home}/t/a0").stdout == "a0"


def test_link_to_a_file(run: Run, folder: Path, tree: Path, home: str) -> None:
    """A link is put under its own name, and not over a file with that of what it leads to."""
    run("put", "tree/a0", f"{home}/")
    (folder / "link").symlink_to("other/a0")
    (folder / "other").mkdir()
    (folder / "other" / "a0").write_text("other")
    run("put", "link", f"{home}/")
    assert run("cat", f"{home}/a0", f"{home}/link").stdout == "a0other"


def test_closed_directory(run: Run, folder: Path, tree: Path, home: str, daemon: Daemon) -> None:
    """A directory that others have closed looks empty in a listing; what there is of it here isn't deleted."""
    run("sync", "tree", f":{home}/t")
    with Client(daemon.origin, daemon.keys["alice"], tls=daemon.trust()) as alice:
        alice.change(f"{home}/t/a", mode=0o700)
    bob = {"CALLFS_CLIENT_URL": daemon.origin, "CALLFS_CLIENT_KEY": daemon.keys["bob"]}
    ran = callfs("sync", "--delete", f":{home}/t", "tree", environment=bob, folder=folder)
    assert (ran.returncode, "nothing was deleted" in ran.stderr) == (1, True), ran.stderr
    assert (tree / "a" / "x").read_text() == "a/x"


@pytest.mark.parametrize("upwards", [True, False])
def test_kinds_that_changed(run: Run, folder: Path, tree: Path, home: str, upwards: bool) -> None:
    """A file in the place of a folder, and the other way round, is replaced with --delete alone."""
    source, target = ("tree", f":{home}/t") if upwards else (f":{home}/t", "tree")
    run("sync", "tree", f":{home}/t")
    run("get", f"{home}/t", "other")
    shutil.rmtree(folder / "other" / "a")
    (folder / "other" / "a").write_text("file")
    (folder / "other" / "a0").unlink()
    (folder / "other" / "a0" / "in").mkdir(parents=True)
    if upwards:
        shutil.rmtree(tree)
        (folder / "other").rename(tree)
    else:
        run("sync", "--delete", "other", f":{home}/t")
    assert "use --delete to replace it" in run("sync", source, target, status=5).stderr
    run("sync", "--delete", source, target)
    run("get", f"{home}/t", "now")
    assert contents(folder / "now") == contents(tree)
    assert (tree / "a").read_text() == "file"


def test_source_with_only_directories(run: Run, folder: Path, tree: Path, home: str) -> None:
    """A source without files, such as a new file system, deletes nothing unless that is explicitly allowed."""
    run("sync", "tree", f":{home}/t")
    create(folder / "disk", "lost+found/", "ignored.tmp")
    arguments = ("sync", "--delete", "--exclude", "*.tmp", "disk", f":{home}/t")
    assert "--allow-empty" in run(*arguments, status=2).stderr
    assert run("cat", f"{home}/t/a0").stdout == "a0"
    run(*arguments, "--allow-empty")
    assert run("ls", f"{home}/t").stdout == "lost+found/\n"


def test_unresolvable_symlinks_do_not_block_deletion(run: Run, tree: Path, home: str) -> None:
    """Dangling and looping symlinks are reported and protect their counterparts. Other entries are deleted."""
    run("sync", "tree", f":{home}/t")
    for name in ("a0", "a-b", "%41"):
        (tree / name).unlink()
    (tree / "a-b").symlink_to("nowhere")
    (tree / "%41").symlink_to("%41")
    (tree / "a" / "up").symlink_to("..")
    ran = run("sync", "--delete", "tree", f":{home}/t", status=1)
    assert [line.split(": ")[1] for line in ran.stderr.splitlines()] == ["tree/%41", "tree/a-b", "tree/a/up"]
    assert run("ls", f"{home}/t").stdout.splitlines() == ["%41", "Grüße 😀/", "a/", "a-b", "empty/"]


def test_links_and_pipes_in_the_target_are_kept(run: Run, files: Client, folder: Path, home: str) -> None:
    """Only the types of entries that count as files and directories in a source are deleted."""
    files.write(f"{home}/f", b"f")
    back, outside = create(folder / "back", "a", "d/stale"), create(folder / "outside", "f")
    for name, destination in (("dangling", "nowhere"), ("link", outside), ("d/link", outside), ("to-a", "a")):
        (back / name).symlink_to(destination)
    (back / "to-file").symlink_to(outside / "f")
    os.mkfifo(back / "pipe")
    assert "4 deleted" in run("sync", "--delete", "--jobs=1", f":{home}", "back").stdout
    assert sorted(os.listdir(back)) == ["d", "dangling", "f", "link", "pipe"]
    assert (os.listdir(back / "d"), contents(outside)) == (["link"], {"f": "f"})


@pytest.mark.parametrize("command", ["sync", "get"])
def test_nothing_is_written_through_links_or_pipes(run: Run, folder: Path, home: str, command: str) -> None:
    """Symlinks and pipes in the target are reported and skipped, and the other files are copied."""
    create(folder / "t", "docs/f", "link", "null", "pipe", "z")
    run("put", "t", home)
    outside, target = create(folder / "outside", "f"), create(folder, "back/t/") / "back" / "t"
    for name, destination in (("docs", outside), ("link", outside / "f"), ("null", "/dev/null")):
        (target / name).symlink_to(destination)
    os.mkfifo(target / "pipe")
    options = ("--delete",) if command == "sync" else ()
    assert len(run(command, *options, f":{home}/t", "back/t", status=1).stderr.splitlines()) == 4
    assert len(run("get", f"{home}/t/*", "back/t", status=1).stderr.splitlines()) == 4
    assert contents(outside) == {"f": "f"}
    assert ((target / "z").read_text(), (target / "link").is_symlink()) == ("z", True)


@pytest.mark.parametrize("name", [os.fsdecode(b"Gr\xfc\xdfe"), "a\\b", "a\x1b[2Jb"], ids=ascii)
def test_invalid_directory_name(run: Run, folder: Path, home: str, name: str) -> None:
    """A directory whose name the server rejects is reported once, and the walk continues."""
    create(folder / "t", f"{name}/1", f"{name}/2", "z")
    for arguments in (("sync", "--dry-run"), ("sync",), ("put",)):
        (line,) = run(*arguments, "t", f":{home}/t", status=1).stderr.splitlines()
        assert line.isprintable()
        assert line.startswith(f"callfs {arguments[0]}: t/{name[0]}")
    assert run("ls", "-r", f"{home}/t").stdout == "z\n"


def test_equivalent_names_are_paired(run: Run, folder: Path, home: str) -> None:
    """Composed and decomposed spellings are one name, and each side keeps its own."""
    run("sync", str(create(folder / "nfc", "caf\xe9/\xe9")), f":{home}")
    (create(folder / "nfd", "cafe\u0301/e\u0301") / "cafe\u0301" / "e\u0301").write_text("new")
    assert "1 file copied (3 B), 0 deleted" in run("sync", "--delete", "nfd", f":{home}").stdout
    assert run("ls", "-r", home).stdout.split() == ["caf\xe9/", "caf\xe9/\xe9"]
    assert "0 files copied (0 B), 0 deleted" in run("sync", "--delete", f":{home}", "nfd").stdout


def test_rename_that_changes_only_case(run: Run, folder: Path, home: str, exfat: Path) -> None:
    """On a disk that ignores case, the entry is renamed instead of being deleted."""
    run("sync", str(create(folder / "t", "photos/a.jpg", "skip/f")), f":{home}")
    run("sync", f":{home}", str(exfat))
    for old, new in (("photos", "Photos"), ("Photos/a.jpg", "Photos/A.jpg"), ("skip", "Skip")):
        run("mv", f"{home}/{old}", f"{home}/{new}")
    arguments = ("sync", "--delete", "-v", "--exclude", "Skip", f":{home}", str(exfat))
    for options in (("--dry-run",), ()):
        assert run(*arguments, *options).stdout.splitlines()[:-1] == ["rename  Photos/", "rename  Photos/A.jpg"]
    assert contents(exfat) == {"Photos": None, "Photos/A.jpg": "photos/a.jpg", "skip": None, "skip/f": "skip/f"}


def test_names_that_collide(run: Run, folder: Path, home: str, exfat: Path) -> None:
    """Of two names that a disk treats as one, one is copied and the other is reported, on every run."""
    run("sync", str(create(folder / "t", "README", "readme", "D/1", "d/2")), f":{home}")
    for arguments in (("sync", f":{home}", f"{exfat}/a"), ("get", f"{home}/*", f"{exfat}/b/")):
        for _ in range(2):
            assert run(*arguments, status=5).stderr.count("resolves to another entry") == 2
            found = contents(Path(arguments[2]))
            assert found in [{"D": None, "D/1": "D/1", name: name} for name in ("README", "readme")]


def test_names_that_collide_in_fsspec(daemon, files, home, folder, exfat, monkeypatch) -> None:
    monkeypatch.setenv("CALLFS_CLIENT_URL", daemon.origin)
    monkeypatch.setenv("CALLFS_CLIENT_KEY", daemon.keys["alice"])
    for name in ("README", "readme"):
        files.write(f"{home}/{name}", name.encode())
    fs = CallFSFileSystem(skip_instance_cache=True)
    for _ in range(2):
        fs.get(f"default{home}/*", f"{folder}/both/")
        assert contents(folder / "both") == {"README": "README", "readme": "readme"}
        with pytest.raises(FileExistsError, match="cannot tell the name from"):
            fs.get(f"default{home}/*", f"{exfat}/one/")
        assert contents(exfat / "one") == {"README": "README"}


@pytest.mark.parametrize(
    ("pattern", "excluded"),
    [
        ("*.tmp", {"x.tmp", "a/y.tmp"}),
        ("/*.tmp", {"x.tmp"}),
        ("./x.tmp", {"x.tmp"}),
        ("b", {"b", "a/b/"}),
        ("b/", {"a/b/"}),
        ("a/*", {"a/b/", "a/y.tmp"}),
        ("/a/**/c", {"a/b/c"}),
        ("[!x].t?p", {"a/y.tmp"}),
        ("e\u0301", {"\xe9"}),
    ],
)
def test_exclude_patterns(pattern: str, excluded: set[str]) -> None:
    """A pattern matches the end of a path unless it is anchored."""
    paths = ("x.tmp", "b", "a/", "a/y.tmp", "a/b/", "a/b/c", "\xe9")
    items = {path: Item(path.rstrip("/"), Kind.DIRECTORY if path.endswith("/") else Kind.FILE) for path in paths}
    assert {path for path, item in items.items() if item in Excludes([pattern])} == excluded


@pytest.mark.parametrize("upwards", [True, False])
def test_replaced_files_are_not_deleted(
    files: Client, home: str, tmp_path: Path, upwards: bool, capsys: pytest.CaptureFixture[str]
) -> None:
    """Files that were replaced or added after the listing survive, also inside a deleted directory."""
    local = create(tmp_path / "local", "keep")
    files.upload(local / "keep", f"{home}/keep")

    def write(content: bytes, *paths: str) -> None:
        for path in paths:
            if upwards:
                files.write(f"{home}/{path}", content)
            else:
                (create(local, path) / path).write_bytes(content)

    write(b"old", "f", "d/f", "d/stale", "e/stale", "gone")
    remote, failures = RemoteTree(files, home), Failures("sync")
    copier = (
        Uploader(LocalTree(str(local)), remote, print) if upwards else Downloader(remote, LocalTree(str(local)))
    )
    with TransferPool(2, failures) as pool:
        synchronizer = Synchronizer(copier, pool, SyncOptions(delete=True))
        synchronizer.run(copier.source.stat(""))
        write(b"newer", "f", "d/f", "e/added")
        files.remove(f"{home}/gone") if upwards else (local / "gone").unlink()
        synchronizer.delete()
    left = (
        {entry.path[len(home) + 1 :] for entry in files.list(home, recursive=True)} if upwards else contents(local)
    )
    assert set(left) == {"keep", "f", "d", "d/f", "e", "e/added"}
    assert (failures.status != 0, len(capsys.readouterr().err.splitlines())) == (True, 3)


@pytest.mark.parametrize("call", ["stat", "open"])
def test_unreadable_local_directory(
    files: Client, home: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, call: str
) -> None:
    """A directory that cannot be examined or listed is an error. Its siblings are copied and nothing is deleted."""
    files.write(f"{home}/broken/f", b"f")
    real, local = getattr(os, call), LocalTree(str(create(tmp_path, "a", "broken/", "z")), is_source=True)

    def failing(path, *arguments, **keywords):
        if path == "broken":
            raise OSError(errno.EIO, "Input/output error")
        return real(path, *arguments, **keywords)

    monkeypatch.setattr(os, call, failing)
    failures = Failures("sync")
    with TransferPool(1, failures) as pool:
        synchronizer = Synchronizer(Uploader(local, RemoteTree(files, home), print), pool, SyncOptions(delete=True))
        synchronizer.run(local.stat(""))
        with pytest.raises(UsageFailure, match="earlier errors"):
            synchronizer.delete()
    assert [entry.name for entry in files.list(home, recursive=True)] == ["a", "broken", "f", "z"]


def test_a_target_that_cannot_be_examined(run: Run, files: Client, folder: Path, home: str, monkeypatch) -> None:
    files.write(f"{home}/t/denied", b"new")
    real, target = os.stat, create(folder / "down", "denied")
    before = (target / "denied").read_bytes()

    def failing(path, *arguments, **keywords):
        if str(path).endswith("denied"):
            raise OSError(errno.EACCES, "Permission denied")
        return real(path, *arguments, **keywords)

    with monkeypatch.context() as patch:
        patch.setattr(os, "stat", failing)
        errors = run("sync", "--delete", f":{home}/t", "down", status=1).stderr
    assert ("Permission denied" in errors, "remove it" in errors) == (True, False), errors
    assert (target / "denied").read_bytes() == before


def test_unfinished_transfers_are_not_copied(run: Run, files: Client, folder: Path, home: str) -> None:
    """The temporary files of transfers are left out in both directions, but not files with a similar name."""
    create(folder / "t", ".f.0123456789abcdef.callfs-part", "mine.callfs-part")
    run("sync", "t", f":{home}")
    assert run("ls", home).stdout == "mine.callfs-part\n"
    files.write(f"{home}/.0123456789abcdef.callfs-part", b"")
    run("sync", f":{home}", "back")
    assert os.listdir(folder / "back") == ["mine.callfs-part"]


@pytest.mark.parametrize("in_source", [False, True])
def test_excluded_entries_survive_a_rename(
    run: Run, files: Client, home: str, exfat: Path, in_source: bool
) -> None:
    """A pattern still protects an entry after the case of its directory has changed, also in later runs."""
    files.write(f"{home}/Photos/{'raw/' * in_source}new", b"new")
    create(exfat, "photos/raw/only-copy", "photos/stale")
    arguments = ("sync", "--delete", "-v", "--exclude", "/photos/raw/", f":{home}", str(exfat))
    preview, real = (run(*arguments, *options, status=None) for options in (("--dry-run",), ()))
    assert (preview.returncode, preview.stdout.lower().splitlines()[:-1]) == (
        real.returncode,
        real.stdout.lower().splitlines()[:-1],
    )
    run(*arguments)
    assert contents(exfat)["Photos/raw/only-copy"] == "photos/raw/only-copy"
    assert "Photos/stale" not in contents(exfat)


def test_patterns_respect_case_if_the_target_does(run: Run, files: Client, folder: Path, home: str) -> None:
    """On a server or a case-sensitive disk, a pattern does not protect a name in another case."""
    create(folder / "t", "f", "A.TMP")
    files.write(f"{home}/f", b"f")
    assert "1 deleted" in run("sync", "--delete", "--exclude=*.tmp", f":{home}", "t").stdout
    files.write(f"{home}/A.TMP", b"")
    assert "1 deleted" in run("sync", "--delete", "--exclude=*.tmp", "t", f":{home}").stdout


def test_only_the_target_is_excluded(run: Run, files: Client, home: str, exfat: Path) -> None:
    """A source entry that would replace an excluded entry is reported."""
    for name in ("A.TMP", "build"):
        files.write(f"{home}/{name}", b"new")
    before = contents(create(exfat, "a.tmp", "build/f"))
    ran = run("sync", "--delete", "--exclude=*.tmp", "--exclude=build/", f":{home}", str(exfat), status=None)
    assert (ran.returncode != 0, ran.stderr.count("matches --exclude"), contents(exfat)) == (True, 2, before)


def test_a_file_excluded_in_another_case_is_not_replaced(run: Run, files: Client, home: str, exfat: Path) -> None:
    """On a target that ignores case, a pattern also protects a file from a directory of the same name."""
    files.write(f"{home}/A.TMP/f", b"new")
    before = contents(create(exfat, "A.TMP"))
    ran = run("sync", "--delete", "--exclude=*.tmp", f":{home}", str(exfat), status=None)
    assert ("--delete must keep" in ran.stderr, contents(exfat)) == (True, before)


def test_failed_replacement_prevents_deletion(run: Run, files: Client, folder: Path, home: str) -> None:
    """A file that moved into a directory that replaces a file is not deleted until its copy has succeeded."""
    for name in ("x", "report"):
        files.write(f"{home}/{name}", b"old")
    create(folder / "t", "x/re\\port")
    ran = run("sync", "--delete", "t", f":{home}", status=1)
    assert (files.read(f"{home}/report"), "nothing else was deleted" in ran.stderr) == (b"old", True)


def test_failed_rename_is_rolled_back(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """If the second step of a rename fails, the entry gets its old name back."""
    real, local = os.rename, LocalTree(str(create(tmp_path, "photos/f")))

    def failing(old, new, **keywords):
        if new == "Photos":
            raise OSError(errno.EIO, "Input/output error")
        real(old, new, **keywords)

    monkeypatch.setattr(os, "rename", failing)
    with pytest.raises(OSError, match="Input/output error"):
        local.rename(local.stat("photos"), "Photos")
    assert os.listdir(tmp_path) == ["photos"]


def test_interrupted_rename_is_not_deleted(run: Run, files: Client, folder: Path, home: str) -> None:
    """An entry that a killed command left under its temporary name is reported and kept."""
    files.write(f"{home}/f", b"f")
    stranded = ".0123456789abcdef.callfs-rename/only-copy"
    back = create(folder / "back", stranded, "stale")
    ran = run("sync", "--delete", f":{home}", "back", status=None)
    assert ((back / stranded).exists(), (back / "stale").exists()) == (True, False)
    assert (ran.returncode, "interrupted rename" in ran.stderr) == (1, True)


@pytest.mark.parametrize("is_listed", [True, False])
def test_listed_name_that_is_not_found(
    run: Run, files: Client, folder: Path, home: str, monkeypatch: pytest.MonkeyPatch, is_listed: bool
) -> None:
    """A name that cannot be looked up is an error on either side, unless it has just been deleted."""
    files.write(f"{home}/odd", b"odd")
    real, local = os.stat, create(folder / "t", "odd", "z")

    def failing(path, **keywords):
        if path == "odd":
            if not is_listed:
                (local / "odd").unlink()
            raise FileNotFoundError(errno.ENOENT, "No such file or directory")
        return real(path, **keywords)

    monkeypatch.setattr(os, "stat", failing)
    run("sync", "--delete", "t", f":{home}", status=3 if is_listed else 0)
    assert [entry.name for entry in files.list(home)] == ["odd"] * is_listed + ["z"]
    if is_listed:
        files.remove(f"{home}/odd")
        assert "cannot delete t/odd" in run("sync", "--delete", f":{home}", "t", status=3).stderr


def test_dry_run_reports_an_outage_during_a_name_check(run, folder, home, monkeypatch):
    """Only local errors of the check are ignored, although this one is an ``OSError`` too."""
    create(folder / "tree", "a\\b")
    stat = Client.stat

    def failing(client, path):
        if "\\" in path:
            raise ConnectionFailed("the connection was lost", sent=True)
        return stat(client, path)

    monkeypatch.setattr(Client, "stat", failing)
    assert "connection was lost" in run("sync", "--dry-run", "tree", f":{home}", status=6).stderr


def test_a_refused_key_is_not_taken_for_a_missing_state(run, files, home, monkeypatch):
    """Without the saved state, a run would delete although its source has been replaced."""

    def refuse(_store):
        raise AuthenticationFailed("the key is refused")

    files.write(f"{home}/source/a", b"")
    files.write(f"{home}/target/b", b"")
    monkeypatch.setattr("callfs.cli.syncing.state.RemoteStore.load", refuse)
    run("sync", "--delete", f":{home}/source", f":{home}/target", status=4)
    assert files.exists(f"{home}/target/b")
