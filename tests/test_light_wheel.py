"""The light wheel, in a virtual environment that has only it and click, against a real daemon."""

import json
import shlex
import shutil
import subprocess
import sys
from contextlib import contextmanager
from datetime import UTC, datetime
from importlib.metadata import distribution
from pathlib import Path

import click
import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from wheel.wheelfile import WheelFile

from callfs import cli
from callfs.client import Client
from callfs.errors import BadRequest
from callfs.ssh_keys import parse_public_key
from callfs.storage.finding_codes import Code, Kind, about
from callfs.storage.findings import Assessment, Finding, Verdict
from etc.dev.light_wheel import derive
from tests.support.daemon import Daemon
from tests.support.manual import block
from tests.support.receivers import HttpReceiver
from tests.support.ssh_keys import private_text, public_line
from tests.test_packaging import NOT_SOURCE, SOURCE, build

pytestmark = [pytest.mark.slow, pytest.mark.tools]

PYTHONS = {"oldest": Path(sys.prefix, "client-python/bin/python"), "current": Path(sys.executable)}

SESSION = """
0 login | 127.0.0.1
0 whoami | carol
0 mkdir /d
0 policy set /d --keep 7d --overwrites
0 policy show /d | keep
0 put id.pub /d/a
0 put config.yaml /d/a
0 cp /d/a /d/b
0 mv /d/b /d/moved
0 ls -l /d | moved
0 tree /d | moved
0 find /d -name 'm*' | /d/moved
0 du /d | /d
0 cat /d/a | an application
0 get /d/a got
0 sync :/d copy | 2 files copied
0 sync --two-way both :/d | 2 downloaded
0 chmod 600 /d/a
0 chown alice /d/a
0 tag /d/a --set k=v
0 grant /d user:bob read
0 access /d | bob
0 revoke /d user:bob
0 share /d/moved | /download/
0 versions /d/a | carol
0 rm /d/moved
0 trash ls /d | moved
0 trash restore /d/moved
0 rollback /d --to {now} --dry-run
0 trash empty /d --yes
0 policy unset /d --all
0 policy recall /d | Recalled 0 files
0 upload list
3 upload delete 0123
1 watch /d --cursor nonsense | cursor
0 user add zoe --group team --password | cfs_
2 user add yan --group 'a b' | no user was added
0 user set zoe --quota 1GiB | zoe
0 user list | zoe
0 user rotate zoe | cfs_
0 user passwd zoe
3 user identity zoe | has no identity
0 user invite zoe | http
0 user second-factor zoe
0 user sessions zoe
0 group add team bob
0 group list | bob
0 group remove team
0 user remove zoe
0 key create --s3 | AWS_SECRET_ACCESS_KEY
0 key create --ssh id.pub | SHA256:
1 key create --ssh id | this is a private key
0 key list | SHA256:
3 key revoke 0123456789abcdef
0 webhook add {hook} --path /d
0 webhook list | /d
0 webhook test {hook}
0 webhook enable {hook}
5 webhook skip {hook} | no failed message
0 webhook remove {hook}
1 status | Action is needed
1 status --json | "verdict"
0 status --test-notification | delivered
3 status --acknowledge corruption
0 version --verbose | light wheel in
0 version --json | "used_by": "Python"
0 completion bash | _CALLFS_COMPLETE
0 --help-all | fsck
0 user add --help | --password
2 list | Did you mean
3 cat /d/missing | missing
0 mkdir /erased
0 lock --create /erased/lock -- /bin/echo held | held
0 erase /erased --yes | /erased
"""
"""Each line has an exit status, the arguments, and optionally a part of the output."""
STEPS = [(int(line[0]), *line[2:].partition(" | ")[::2]) for line in SESSION.strip().splitlines()]

FORKING_SHELL = """
import json, os, runpy, sys
import callfs.cli, callfs.client

for request in sys.stdin:
    if pid := os.fork():
        print(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]), flush=True)
        continue
    sys.stdin = open("typed")
    output = os.open("output", os.O_WRONLY | os.O_CREAT | os.O_TRUNC)
    for source, target in ((sys.stdin.fileno(), 0), (output, 1), (output, 2)):
        os.dup2(source, target)
    sys.argv = ["bin/callfs", *json.loads(request)]
    runpy.run_path(sys.argv[0], run_name="__main__")
"""
"""Runs the installed script for each list of arguments, in a process that has only the common imports already."""


class Installation:
    """A virtual environment without pip, whose directory is also the home and the working directory."""

    def __init__(self, directory, python=PYTHONS["current"]):
        assert python.exists(), f"{python} is missing: run 'etc/dev/require-client-python {sys.prefix}'"
        self.directory = directory
        subprocess.run([python.resolve(), "-m", "venv", "--without-pip", directory], check=True)
        (self.packages,) = directory.glob("lib/*/site-packages")
        for name in {each.parts[0] for each in distribution("click").files}:
            shutil.copytree(distribution("click").locate_file(name), self.packages / name)
        self.pip = shlex.join([sys.executable, "-m", "pip", "--python", str(directory / "bin/python")])

    def shell(self, line, typed="a long password\n", **variables):
        environment = {"HOME": str(self.directory), "PATH": str(self.directory / "bin"), "PIP_NO_INDEX": "1"}
        done = subprocess.run(
            f'pip() {{ {self.pip} "$@" --no-compile; }}; {line} 2>&1',
            shell=True,
            cwd=self.directory,
            env=environment | variables,
            input=typed,
            capture_output=True,
            text=True,
            timeout=100,
        )
        assert "Traceback" not in done.stdout, done.stdout
        return done.returncode, done.stdout

    @contextmanager
    def forking_shell(self):
        """Yield a function that runs ``callfs`` with a line of arguments, without starting an interpreter."""
        (self.directory / "typed").write_text("a long password\n")
        with subprocess.Popen(
            [self.directory / "bin/python", "-c", FORKING_SHELL],
            cwd=self.directory,
            env={"HOME": str(self.directory), "PATH": str(self.directory / "bin")},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        ) as shell:

            def callfs(line):
                print(json.dumps(shlex.split(line)), file=shell.stdin, flush=True)
                status, output = int(shell.stdout.readline()), (self.directory / "output").read_text()
                assert "Traceback" not in output, output
                return status, output

            yield callfs


@pytest.fixture(scope="module")
def wheels(tmp_path_factory):
    source = shutil.copytree(SOURCE, tmp_path_factory.mktemp("light") / "source", ignore=NOT_SOURCE)
    full, _ = build("wheel", source, tmp_path_factory.mktemp("wheels"))
    return full, derive(full)


@pytest.fixture(scope="module", params=PYTHONS)
def light(request, wheels, tmp_path_factory):
    light = Installation(tmp_path_factory.mktemp("installation"), PYTHONS[request.param])
    for wheel in wheels:
        shutil.copy(wheel, light.directory)
    status, output = light.shell(block("install", "+client").strip())
    assert status == 0, output
    (light.directory / "config.yaml").write_text("owner: an application, not a node\n")
    (light.directory / "id.pub").write_text(public_line())
    (light.directory / "id").write_text(private_text())
    return light


@pytest.fixture(scope="module")
def receiver():
    with HttpReceiver() as receiver:
        yield receiver


@pytest.fixture(scope="module")
def node(light, receiver, tmp_path_factory):
    settings = {
        "auth": {"key_secret": "a-secret-for-keys-0123456789abcdef"},
        "notifications": {"urls": [receiver.url]},
        "webhooks": {"allowed_networks": ["127.0.0.1/32"]},
    }
    node = Daemon(tmp_path_factory.mktemp("node"), settings)
    try:
        assert light.shell(f"callfs login {node.start().origin}", node.keys["carol"])[0] == 0
        yield node
    finally:
        node.close()


def leaves(command, name):
    if not isinstance(command, click.Group):
        return [name]
    return [leaf for part, each in command.commands.items() for leaf in leaves(each, f"{name} {part}")]


def test_the_wheels_differ_only_in_their_metadata(wheels):
    def files(wheel):
        with WheelFile(wheel) as archive:  # it verifies RECORD
            return {name.replace("+client", ""): archive.read(name) for name in archive.namelist()}

    full, light = map(files, wheels)
    assert {name.rpartition("/")[2] for name, _ in full.items() ^ light.items()} == {"METADATA", "RECORD"}
    assert "callfs/client/aio/methods.pyi" in light


def test_every_command_for_a_login_works(light, node, receiver):
    context = click.Context(cli.main)
    commands = {name: cli.main.get_command(context, name) for name in cli.main.list_commands(context)}
    assert {name for name, each in commands.items() if cli._takes_server(each)} <= cli._PORTABLE
    expected = [leaf for name in cli._PORTABLE for leaf in leaves(commands[name], name)]
    assert [leaf for leaf in expected if not any(f"{line} ".startswith(f"{leaf} ") for _, line, _ in STEPS)] == []
    wrong = []
    with light.forking_shell() as callfs:
        for expected_status, line, text in STEPS:
            status, output = callfs(line.format(hook=receiver.heartbeat_url, now=datetime.now(UTC).isoformat()))
            if status != expected_status or text not in output or "server's libraries" in output:
                wrong.append(f"{line}: {status}: {output}")
    assert not wrong, "\n".join(wrong)


def test_everything_else_says_what_is_missing(light, wheels):
    local = [
        "user list",
        "group list",
        "key list",
        "policy show",
        "webhook list",
        "status",
        "status --test-notification",
    ]
    lines = [*cli.COMMANDS.keys() - cli._PORTABLE, *(f"{each} -c config.yaml" for each in local)]
    with light.forking_shell() as callfs:
        for line in [*lines, "status --backup-failed", "status --daemon-failed", "cluster init --help", ""]:
            status, output = callfs(line)
            assert (status, f"pip install ./{wheels[0].name}" in output) == (2, True), output
    assert "Work with files on any server" in output


def test_completion(light, node):
    light.shell("callfs mkdir /completed")
    for line, expected in [("ls /compl", "/completed/"), ("user rot", "rotate"), ("status --ack", "--acknowledge")]:
        assert expected in light.shell("callfs", _CALLFS_COMPLETE="line", _CALLFS_LINE=f"callfs {line}")[1]
    assert light.shell("callfs", _CALLFS_COMPLETE="line", _CALLFS_LINE="callfs fsck --") == (0, "")


def test_a_refused_write_names_the_home(light, node):
    with Client(node.origin, node.keys["carol"]) as admin:
        key = admin.add_user("dora", restricted=True).key
    status, output = light.shell("callfs put id.pub /x", CALLFS_CLIENT_URL=node.origin, CALLFS_CLIENT_KEY=key)
    assert (status, "/home/dora" in output) == (4, True)


def test_login_with_a_key_for_one_directory(light, node, tmp_path):
    with Client(node.origin, node.keys["carol"]) as admin:
        admin.write("/laptop/files/a", b"text")
        key = admin.create_key(level="write", path="/laptop/files").key
    line = f"callfs login {node.origin} && callfs cat :/laptop/files/a"
    assert light.shell(line, key, HOME=str(tmp_path)) == (0, "text")
    (tmp_path / "files").mkdir()
    (tmp_path / "files/b").write_text("more")
    done = light.shell("callfs sync --two-way ~/files :/laptop/files", HOME=str(tmp_path))
    assert done == (0, "1 file uploaded (4 B), 1 downloaded (4 B).\n")


def test_the_status_of_a_server_that_gives_none(light, receiver):
    _, output = light.shell("callfs status --json", CALLFS_CLIENT_URL=receiver.heartbeat_url, CALLFS_CLIENT_KEY="k")
    report = json.loads(output)
    (found,) = report["findings"]
    finding = Finding(
        Code.DAEMON_UNREACHABLE, about(Kind.SERVER), found["text"], found["next_step"], Verdict.UNKNOWN
    )
    assert report == Assessment(None, 0, [finding]).as_json() | {"checked_at": report["checked_at"], "nodes": None}


def test_the_python_clients_work_and_are_typed(light, node):
    (light.directory / "program.py").write_text("""
import asyncio
from typing import assert_type
from callfs.client import AsyncClient, Entry, connect

async def main() -> None:
    async with AsyncClient.from_client(connect()) as files:
        await files.write("/python/a", b"hello")
        async for entry in files.list("/python"):
            async with await files.open(assert_type(entry, Entry).path) as file:
                await files.write("/python-copy", file)
        print(assert_type(await files.read("/python-copy"), bytes))

asyncio.run(main())
""")
    assert light.shell("python program.py") == (0, "b'hello'\n")
    status, output = light.shell(
        f"{shlex.quote(sys.executable)} -m mypy --strict --python-executable bin/python program.py"
    )
    assert status == 0, output


def test_the_full_wheel_replaces_the_light_one(wheels, tmp_path):
    installation, (full, light) = Installation(tmp_path), wheels
    assert installation.shell(f"pip install {light}")[0] == 0
    assert "No matching distribution" in installation.shell(f"pip install {full}")[1]
    assert installation.shell(f"pip install --no-deps {full}")[0] == 0
    assert installation.shell("python -c 'from callfs.cli import light; print(light.has_server())'") == (
        0,
        "True\n",
    )


def test_the_full_wheel_is_refused_on_the_oldest_python(wheels, tmp_path):
    status, output = Installation(tmp_path, PYTHONS["oldest"]).shell(f"pip install --no-deps {wheels[0]}")
    assert (status, ">=3.15" in output) == (1, True), output


def test_ssh_keys_are_parsed_alike_without_cryptography():
    keys = (
        ed25519.Ed25519PrivateKey.generate(),
        ec.generate_private_key(ec.SECP384R1()),
        rsa.generate_private_key(65537, 2048),
    )
    for key in keys:
        line = public_line("my laptop", key.public_key())
        for text in (line, f"{line[:48]}\n{line[48:]}"):
            assert parse_public_key(text, only_form=True) == parse_public_key(text)
        with pytest.raises(BadRequest, match="damaged"):
            parse_public_key(line[:48] + line[52:], only_form=True)
