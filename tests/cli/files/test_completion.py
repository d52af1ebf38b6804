"""Shell completion, in real shells on a terminal."""

import json
import os
import pty
import shlex
import shutil
import socket
import subprocess
import sys
import threading
from contextlib import suppress

import click
import pytest
from click.shell_completion import ShellComplete

from callfs.cli import completers, main
from callfs.client import servers
from tests.cli.files.conftest import create
from tests.cli.test_conventions import LEAVES
from tests.support.daemon import callfs

SHELLS = {
    "bash": (["--norc", "-i"], 'eval "$(callfs completion bash)"'),
    "zsh": (["-f", "-i"], 'autoload compinit; compinit -u -D; eval "$(callfs completion zsh)"'),
    "fish": (["--no-config", "-i"], "callfs completion fish | source"),
}
NAMES = ["a b", "b'c", 'c"d', "d$(touch pwned)`x`!1", "e:f=g", "f[g]*", "gé;&", "h'"]


@pytest.fixture
def logins(daemon, tmp_path, folder, monkeypatch):
    server = servers.Server(daemon.origin, daemon.keys["alice"])
    servers.save(tmp_path / "config/callfs/servers.json", {"default": server, "work": server})
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    return tmp_path / "config/callfs/servers.json"


def type_into(shell, lines, tmp_path):
    """Type lines into a shell, and return the arguments that ``callfs`` gets for each."""
    program = shutil.which(shell)
    assert program, f"{shell} is missing: apt-get install {shell}"
    python, record = shlex.quote(sys.executable), "import json, sys; print(json.dumps(sys.argv[1:]))"
    (tmp_path / "callfs").write_text(
        "#!/bin/sh\n"
        f'if [ -n "$_CALLFS_COMPLETE" ] || [ "$1" = completion ]; then exec {python} -m callfs "$@"; fi\n'
        f'{python} -S -c "{record}" "$@" >> {tmp_path}/calls\n'
    )
    (tmp_path / "callfs").chmod(0o755)
    environment = {"PATH": f"{tmp_path}:{os.defpath}", "HOME": str(tmp_path), "TERM": "xterm", "LANG": "C.UTF-8"}
    environment["XDG_CONFIG_HOME"] = os.environ["XDG_CONFIG_HOME"]
    options, setup = SHELLS[shell]
    ours, theirs = pty.openpty()

    def discard_output():
        with suppress(OSError):
            while os.read(ours, 4096):
                pass

    reader = threading.Thread(target=discard_output)
    reader.start()
    command = ["setsid", "--ctty", "--wait", program, *options]
    with subprocess.Popen(command, stdin=theirs, stdout=theirs, stderr=theirs, env=environment) as process:
        os.close(theirs)
        os.write(ours, "".join(f"{line}\n" for line in (setup, *(f"callfs {x}" for x in lines), "exit")).encode())
        try:
            process.wait(120)
        finally:
            process.kill()
    reader.join()
    os.close(ours)
    return [json.loads(line) for line in (tmp_path / "calls").read_text().splitlines()]


@pytest.mark.tools
@pytest.mark.parametrize("shell", SHELLS)
def test_in_a_shell(shell, logins, files, home, folder, tmp_path):
    for name in (*NAMES, "my dir/inner"):
        files.write(f"{home}/{name}", b"")
    create(folder, "local file")
    cases = {f"cat work:{home}/{name[0]}\t": ["cat", f"work:{home}/{name}"] for name in NAMES}
    cases |= {
        f"cat '{home}/b\t": ["cat", f"{home}/b'c"],
        f"cat '{home}/h\t": ["cat", f"{home}/h'"],
        f'cat "work:{home}/d\t': ["cat", f"work:{home}/{NAMES[3]}"],
        f"cat {home}/e:\t": ["cat", f"{home}/e:f=g"],
        f"ls wo\t{home}/m\t\t": ["ls", f"work:{home}/my dir/inner"],
        f"put loc\t:{home}/m\t": ["put", "local file", f":{home}/my dir/"],
        "--server w\thealthc\t": ["--server", "work", "healthcheck"],
        "ls --server=w\t--recu\t": ["ls", "--server=work", "--recursive"],
        "grant /a ann ap\t": ["grant", "/a", "ann", "append"],
    }
    assert type_into(shell, cases, tmp_path) == list(cases.values())
    assert not (folder / "pwned").exists()


def suggestions(line):
    *arguments, incomplete = line.split(" ")
    found = ShellComplete(main, {}, "callfs", "").get_completions(arguments, incomplete)
    return ["LOCAL" if each.type == "file" else each.value for each in found]


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("get HOME/", ["HOME/a", "HOME/d/"]),
        ("get HOME/a HOME/", ["LOCAL"]),
        ("get HOME/a work:HOME/a", ["work:HOME/a"]),
        ("put HOME/", ["LOCAL"]),
        ("put x HOME/d", ["HOME/d/"]),
        ("sync HOME/", ["LOCAL"]),
        ("sync w", ["work:", "words/"]),
        ("sync x :HOME/d", [":HOME/d/"]),
        ("trash restore /x --to HOME/d", ["HOME/d/"]),
        ("mkdir /x --share-with ann=r", ["ann=read"]),
        ("--server nowhere ls HOME/", []),
        ("policy show -c node.yaml HOME/", []),
        ("ls HOME/missing/", []),
        ("ls http://", []),
    ],
)
def test_each_argument_gets_its_kind_of_path(logins, files, home, folder, line, expected):
    for name in ("a", "d/b", "line\u2028break"):
        files.write(f"{home}/{name}", b"")
    create(folder, "words/", "w\x1b[31m", "w\nword,injected")
    assert suggestions(line.replace("HOME", home)) == [each.replace("HOME", home) for each in expected]


def test_a_name_is_not_offered_where_it_would_select_a_server(logins, files, home, folder):
    name = home[1:]
    files.write(f"/{name}:docs", b"")
    files.mkdir(home)
    assert suggestions(f"ls {name}") == [f"{name}/"]
    for prefix in ("/", ":", "work:"):
        assert suggestions(f"ls {prefix}{name}:") == [f"{prefix}{name}:docs"]
    create(folder, "work:docs", "other:docs", "others")
    assert (suggestions("sync w"), suggestions("sync o")) == (["work:"], ["others"])


def test_every_remote_path_and_server_is_completed():
    for name, command in LEAVES.items():
        suggestions(f"{name} --")
        for each in command.params:
            is_path = isinstance(each, click.Argument) and each.name in ("path", "paths", "sources", "target")
            if is_path or "--server" in each.opts:
                assert isinstance(each.type, completers.CompletedText), (name, each.name)


def test_a_part_of_a_large_directory_is_not_offered_as_the_whole(logins, files, home, monkeypatch):
    for name in ("a", "b1", "b2"):
        files.write(f"{home}/{name}", b"")
    monkeypatch.setattr(completers, "MAX_ENTRIES", 2)
    assert (suggestions(f"ls {home}/a"), suggestions(f"ls {home}/b")) == ([f"{home}/a"], [])


@pytest.mark.parametrize("is_listening", [False, True])
def test_a_server_that_is_down_or_silent_gives_nothing(tmp_path, is_listening):
    with socket.socket() as silent:
        silent.bind(("127.0.0.1", 0))
        if is_listening:
            silent.listen()
        environment = {"CALLFS_CLIENT_URL": f"http://127.0.0.1:{silent.getsockname()[1]}", "CALLFS_CLIENT_KEY": "k"}
        done = callfs(environment=environment | {"_CALLFS_COMPLETE": "line", "_CALLFS_LINE": "callfs ls /"})
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")
