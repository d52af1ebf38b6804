"""Commands act on the server and the paths that the user meant, and a dry run acts on nothing."""

import json

import pytest

from callfs.client import servers
from tests.cli.files.conftest import create


@pytest.fixture
def logins(daemon, tmp_path):
    """Save Bob's key as the server ``work``. The default server has Alice's."""
    servers.save(
        tmp_path / "config/callfs/servers.json", {"work": servers.Server(daemon.origin, daemon.keys["bob"])}
    )


@pytest.mark.parametrize("line", ["--server work whoami", "whoami --server work", "whoami work --server work:"])
def test_server_before_or_after_the_command(run, logins, line):
    assert run(*line.split()).stdout.startswith("bob on")


def test_server_applies_to_paths_without_a_name(run, logins, files, home, folder):
    files.mkdir(home)
    files.change(home, mode=0o777)
    create(folder, "d/a")
    run("--server", "work", "mkdir", f"{home}/made")
    run("sync", "d", f":{home}/synced", "--server", "work")
    run("--server", "work", "mv", f"{home}/made", f"work:{home}/moved")
    assert {each.name: each.owner for each in files.list(home)} == {"moved": "bob", "synced": "bob"}
    assert run("--server", "nowhere", "find", f"work:{home}/synced").stdout == f"work:{home}/synced/a\n"


@pytest.mark.parametrize(
    "line",
    [
        "--server nowhere ls",
        "--server nowhere access",
        "--server nowhere du --me",
        "--server nowhere share --list",
        "--server nowhere user list",
        "--server nowhere status",
        "--server nowhere policy show",
        "--server nowhere login",
        "trash --server nowhere list",
        "key --server nowhere ls",
        "upload ls --server nowhere",
    ],
)
def test_an_unknown_server_is_not_replaced_by_the_default(run, logins, line):
    assert "unknown server nowhere" in run(*line.split(), status=2).stderr


def test_an_empty_or_second_server_is_refused(run, logins):
    assert "it is empty" in run("--server", "", "ls", status=2).stderr
    assert "specify only one" in run("--server", "work", "whoami", "other", status=2).stderr
    assert "specify only one" in run("--server", "other", "login", "--forget", "-n", "work", status=2).stderr
    run("login", "--server", "work", "--forget")
    assert run("login").stdout == ""


def test_the_configuration_of_another_program_is_no_target(run, logins, folder):
    assert run("key", "list").stderr == ""
    (folder / "config.yaml").touch()
    assert "Target: the server from the login" in run("key", "list").stderr
    assert run("key", "list", "--server", "work").stderr == ""


@pytest.mark.parametrize("command", ["cp", "mv"])
def test_a_local_source_is_not_silently_taken_from_the_server(run, files, home, folder, command):
    name = f"{home[1:]}/report"
    create(folder, name)
    assert "callfs put" in run(command, f"./{name}", f":{home}/final", status=3).stderr
    files.write(f"/{name}", b"remote")
    note = run(command, f"./{name}", f":{home}/first").stderr
    assert (f"using /{name} on the server" in note, "callfs put" in note) == (True, True)
    assert files.read(f"{home}/first") == b"remote"
    files.write(f"/{name}", b"remote")
    assert run("cp", f"/{name}", f":{home}/quiet").stderr == ""
    assert "callfs get" in run("cp", f":/{name}", f".{home}/dotted").stderr
    assert "not the local" in run(command, name, f":{home}/final").stderr
    assert files.read(f"{home}/final") == b"remote"


def test_put_excludes_and_previews(run, files, home, folder):
    create(folder, "d/a", "d/b.tmp", "d/cache/c", "d/d", "e", "f.tmp")
    files.mkdir(home)
    line = ("put", "d", "e", "f.tmp", home, "--exclude", "*.tmp", "--exclude", "cache/", "--exclude", "/d")
    assert run(*line, "--dry-run").stdout == "copy    d/\ncopy    d/a\ncopy    e\n"
    assert list(files.list(home)) == []
    assert [each["path"] for each in json.loads(run(*line, "--json").stdout)["changes"]] == ["d", "d/a", "e"]
    assert [each.path for each in files.list(home, recursive=True)] == [f"{home}/{n}" for n in ("d", "d/a", "e")]
    assert "cannot be combined" in run("put", "-n", "-", f"{home}/piped", status=2).stderr


def test_get_excludes_and_previews(run, files, home, folder):
    for name in ("d/a", "d/b.tmp", "e", "f.tmp"):
        files.write(f"{home}/{name}", b"x")
    line = ("get", f"{home}/*", "new/here/", "--exclude", "*.tmp")
    assert run(*line, "-n").stdout == f"copy    {home}/d/\ncopy    {home}/d/a\ncopy    {home}/e\n"
    assert list(folder.iterdir()) == []
    assert run(*line).stdout == ""
    assert sorted(each.name for each in (folder / "new/here").rglob("*")) == ["a", "d", "e"]
    assert "not a directory" in run("get", "-n", f"{home}/e", "new/here/e/x", status=5).stderr
    assert "cannot be combined" in run("get", "-n", f"{home}/e", "-", status=2).stderr


@pytest.mark.parametrize(("directory", "source"), [(".config", "."), (".config/sub", "..")])
def test_only_a_typed_name_excludes_a_source(run, files, home, folder, monkeypatch, directory, source):
    create(folder, ".config/sub/a", ".config/.hidden")
    assert "skipped .config because" in run("put", "--exclude", ".*", ".config", f"{home}/").stderr
    monkeypatch.chdir(directory)
    assert run("put", "--exclude", ".*", source, f"{home}/").stderr == ""
    assert [each.name for each in files.list(home, recursive=True)] == [".config", "sub", "a"]
    assert f"skipped {home}/.config because" in run("get", "--exclude", ".*", f"{home}/.config", "back").stderr
    assert not (folder / directory / "back").exists()


def test_get_and_put_report_a_new_root_but_sync_does_not(run, files, home, folder):
    create(folder, "empty/")
    files.mkdir(home)
    assert run("put", "-n", "empty/", home).stdout == "copy    empty/\n"
    assert "copy " not in run("sync", "-n", "empty", f":{home}/empty").stdout
    for line in (("put", "empty", home), ("get", f"{home}/empty", "back/")):
        change = {"action": "copy", "path": line[1], "type": "directory", "size": 0}
        assert json.loads(run(*line, "--json").stdout)["changes"] == [change]
        assert json.loads(run(*line, "--json").stdout)["changes"] == []
