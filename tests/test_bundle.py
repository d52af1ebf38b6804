"""The header of the self-contained file, with a small tree. ``make test-bundle`` tests the real file."""

import os
import random
import re
import runpy
import subprocess
import sys

import pytest

from tests.support.machine import Machine
from tests.support.manual import ROOT

pytestmark = pytest.mark.tools

pack = runpy.run_path(str(ROOT / "etc/bundle/archive.py"))["pack"]
DATA = random.Random(1).randbytes(3_000_000)


def script(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(0o755)


class Bundle:
    """A file, and a user without privileges who runs it."""

    def __init__(self, folder, oldest_glibc_minor=28):
        self.file, self.tools, self.parent = (
            folder / "call fs",
            folder / "tools",
            folder / "my home/.local/share/callfs",
        )
        script(folder / "tree/bin/callfs", 'printf "%s\\n" "$@"; cat; exit 7')
        script(folder / "tree/bin/python3", f'exec {sys.executable} "$@"')
        (folder / "tree/data").write_bytes(DATA)
        pack(folder / "tree", "1.0", oldest_glibc_minor, self.file)
        script(self.tools / "id", "echo 1000")
        self._environment = {"PATH": f"{self.tools}:{os.defpath}", "HOME": str(folder / "my home")}

    def start(self, *arguments):
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        return subprocess.Popen([self.file, *arguments], env=self._environment, text=True, **pipes)

    def run(self, *arguments):
        process = self.start(*arguments)
        output, errors = process.communicate("typed")
        return process.returncode, output + errors

    def trees(self):
        return sorted(self.parent.glob("*"))


@pytest.fixture
def bundle(tmp_path):
    return Bundle(tmp_path)


def test_unpacks_once(bundle):
    assert bundle.run("a b", "*", "") == (7, "a b\n*\n\ntyped")
    (tree,) = bundle.trees()
    assert (tree / "data").read_bytes() == DATA
    script(bundle.tools / "tar", "exit 1")
    assert bundle.run("again") == (7, "again\ntyped")


def test_truncated_or_damaged(bundle):
    content = bundle.file.read_bytes()
    header = content.index(b"\x1f\x8b")
    damaged = content[:-1000] + bytes([content[-1000] ^ 1]) + content[-999:]
    for changed, message in (
        (content[: header // 2], "yntax error"),
        (content[: header - 3], "yntax error"),
        (content[:header], "is incomplete"),
        (content[:-1], "is incomplete"),
        (damaged, "is damaged"),
    ):
        bundle.file.write_bytes(changed)
        status, output = bundle.run()
        assert (status in (1, 2), message in output, bundle.trees()) == (True, True, []), output


def test_unfit_system(tmp_path):
    bundle = Bundle(tmp_path, oldest_glibc_minor=999)
    status, output = bundle.run()
    assert (status, "needs glibc 2.999" in output, bundle.trees()) == (1, True, [])
    script(bundle.tools / "uname", "echo Darwin arm64")
    assert "not for Darwin arm64" in bundle.run()[1]


def paused_before_publishing(bundle):
    """Start the file, and return when it has unpacked everything. It continues after a line of input."""
    script(bundle.tools / "sync", 'echo "syncing $*"; read -r line')
    process = bundle.start("late")
    assert process.stdout.readline().startswith(f"syncing -f {bundle.parent}/.unpack-")
    (bundle.tools / "sync").unlink()
    return process


def test_simultaneous_first_starts(bundle):
    with paused_before_publishing(bundle) as late:
        assert bundle.run("early") == (7, "early\ntyped")
        assert late.communicate("\n") == ("late\n", "")
    (tree,) = bundle.trees()
    assert sorted(each.name for each in tree.iterdir()) == ["bin", "data"]


def test_the_next_start_deletes_what_a_killed_one_left(bundle):
    with subprocess.Popen(["true"]) as killed:
        pass
    script(bundle.parent / f".unpack-{killed.pid}-abcdef/bin/callfs", "")
    assert bundle.run()[0] == 7
    assert [each.name[:4] for each in bundle.trees()] == ["1.0-"]


def test_as_root(bundle, tmp_path_factory, needs_root):
    machine = Machine(tmp_path_factory.mktemp("machine"), fresh=True)
    try:
        machine.path("/srv/callfs").write_bytes(bundle.file.read_bytes())
        machine.run(
            "chmod 755 /srv/callfs; mkdir /opt/callfs; mount -t tmpfs -o size=1M,mode=755 small /opt/callfs"
        )
        assert machine.attempt("/srv/callfs")
        assert "cannot unpack" in machine.output
        assert machine.run("ls -A /opt/callfs; umount /opt/callfs") == ""
        for change in ("chmod o+w", "chmod g+w", "chown nobody"):
            assert machine.attempt(f"rmdir /opt/callfs; mkdir /opt/callfs; {change} /opt/callfs; /srv/callfs")
            assert "other users can change /opt/callfs" in machine.output
        machine.run("rmdir /opt/callfs; (umask 077; /srv/callfs) || [ $? = 7 ]")
        assert machine.run("HOME=/none setpriv --reuid nobody /srv/callfs shared || [ $? = 7 ]") == "shared\n"
    finally:
        machine.close()


def test_every_input_is_locked_by_hash():
    version = (ROOT / ".python-version").read_text().strip()
    for machine in ("x86_64", "aarch64"):
        lines = (ROOT / f"etc/bundle/runtime-{machine}.txt").read_text().splitlines()
        assert any(line.startswith(f"python {version}.") for line in lines)
        assert all(re.fullmatch(r"\S+ \S+ \S+ [0-9a-f]{64}", line) for line in lines)


def test_the_check_of_the_release_files_runs():
    with (ROOT / "tests/data/pictures/portrait.heic").open("rb") as photo:
        subprocess.run([sys.executable, ROOT / "etc/dev/try_libraries.py"], stdin=photo, check=True)
