"""Commands that cannot work say what to do instead."""

import shlex
import subprocess
import sys

import pytest

from tests.cli.files.conftest import create
from tests.cli.files.test_team import team
from tests.support.forking import child_environment

__all__ = ["team"]

OTHER_PLATFORM = """
import click, os, runpy, socket, sys
del os.O_PATH, os.posix_fadvise, os.sched_getaffinity, os.fdatasync, socket.TCP_CORK, socket.TCP_KEEPIDLE
sys.platform = sys.argv.pop(1)
runpy.run_module(sys.argv.pop(1), run_name="__main__")
"""
"""A program that runs a module without the names that only Linux has."""


def test_a_refused_target_names_the_home_once(run, team, folder, daemon):
    create(folder, "photos/a", "photos/b")
    team.ann.write(f"{team.home}/d/a", b"a")
    hint = f"you can write to your home directory, {team.home}\n"
    for command in (
        "put photos /",
        "put photos/a photos/b /",
        "put - /a",
        "sync photos :/photos",
        f"sync :{team.home} :/photos",
        f"sync --watch :{team.home} :/photos",
        "mkdir /a/b /c",
        f"cp -r {team.home}/d /",
        f"mv {team.home}/d /photos",
    ):
        errors = run(*command.split(), user="ann", status=4).stderr
        assert errors.endswith(hint), command
        assert errors.count(hint) == 1, command
    assert f"callfs put photos {team.home}/\n" in run("put", "photos", user="ann", status=2).stderr
    run("put", "photos", team.home, user="ann")

    team.ann.write(f"{team.share}/private", b"a", private=True)
    refused_source = run("cp", f"{team.share}/private", f"{team.share}/new/a", user="ben", status=4)
    assert "your home" not in refused_source.stderr
    for limits in ({"level": "read"}, {"path": team.share}):
        daemon.keys["ann"] = team.ann.create_key(**limits).key
        assert "your home" not in run("put", "photos", "/", user="ann", status=4).stderr


def test_the_home_is_named_for_a_readable_target_unless_it_is_another_users(run, team, folder):
    create(folder, "a")
    run("grant", team.share, team.group, "read", user="carol")
    assert "your home" in run("put", "a", f"{team.share}/", user="ann", status=4).stderr
    run("mv", team.home, f"{team.home}-former", user="carol")
    run("mkdir", team.home, "--share-with", team.group, user="carol")
    assert "your home" not in run("put", "a", f"{team.share}/", user="ann", status=4).stderr


@pytest.mark.parametrize("local", [None, "file", "directory"])
def test_restore_names_commands_that_recover_a_path(run, team, folder, local):
    path = f"{team.share}/Ann's plan"
    for content in (b"first", b"second"):
        team.ann.write(path, content)
    team.ann.remove(path)
    if local:
        path = path.lstrip("/")
        create(folder, path + "/" * (local == "directory"))
    lines = run("restore", path, user="ann", status=2).stderr.splitlines()[-3:]
    undelete, versions, revert = (shlex.split(line.partition(": callfs ")[2]) for line in lines)
    run(*undelete, user="ann")
    assert team.ann.read(path) == b"second"
    oldest = run(*versions, user="ann").stdout.splitlines()[-1].split()[0]
    run(*revert[:-1], oldest, user="ann")
    assert team.ann.read(path) == b"first"


@pytest.fixture
def run_on(daemon, folder):
    variables = {"CALLFS_CLIENT_URL": daemon.origin, "CALLFS_CLIENT_KEY": daemon.keys["alice"], "HOME": str(folder)}

    def run(*arguments):
        command = [sys.executable, "-c", OTHER_PLATFORM, *arguments]
        return subprocess.run(
            command, env=child_environment() | variables, capture_output=True, text=True, timeout=60
        )

    return run


def test_only_node_commands_need_linux(run_on, folder, home):
    create(folder / "tree", *map(str, range(40)))  # on Linux, this many files are flushed with syncfs
    for pair in (("tree", f":{home}"), (f":{home}", "copy")):
        done = run_on("darwin", "callfs", "sync", *pair)
        assert (done.returncode, done.stdout[:15]) == (0, "40 files copied"), done.stderr
    done = run_on("darwin", "callfs", "restore", "/family/x")
    assert done.returncode == 2
    assert done.stderr.startswith("callfs restore needs Linux")
    assert "callfs trash restore /family/x" in done.stderr
    assert "callfs server needs Linux" in run_on("darwin", "callfs").stderr
