"""``callfs version``, and the stamp that ``debian/copy-source`` gives to every build."""

import json
import os
import platform
import re
import shutil
import sqlite3
import ssl
import subprocess
import sys

import pytest
from click.testing import CliRunner
from cryptography.hazmat.backends.openssl import backend
from psycopg import pq

import callfs
from callfs.cli import main
from callfs.cli.build_stamp import read_build
from tests.test_packaging import SOURCE

COMMIT_TIME = 1_700_000_000


def run(*arguments):
    return CliRunner().invoke(main, arguments)


def report(**environment):
    command = [sys.executable, "-m", "callfs", "version", "--json"]
    return json.loads(subprocess.check_output(command, env=os.environ | environment))


def test_spellings():
    plain, verbose = run("--version").output, run("version", "--verbose").output
    assert run("version").output == plain == f"callfs {callfs.__version__}\n"
    assert run("--version", "--verbose").output == run("--verbose", "--version").output == verbose
    assert verbose.startswith(plain)
    assert re.search(rf"\nPython: +{platform.python_version()} .*\nSQLite: +{sqlite3.sqlite_version}\b", verbose)
    assert run("--verbose", "version").exit_code == 2


def test_doctor_shows_it_even_for_a_broken_configuration(tmp_path):
    (config := tmp_path / "config.yaml").write_text("auth: nothing\n")
    done = run("doctor", "-c", str(config), "--json")
    found = json.loads(done.stdout)
    assert (done.exit_code, found["software"]) == (2, json.loads(run("version", "--json").output))
    assert found["messages"] == run("version", "--verbose").output.splitlines()


def test_each_library_reports_its_own_version():
    shown = {(each["name"], each["used_by"]): each["version"] for each in report()["libraries"]}
    assert shown["OpenSSL", "Python"] == ssl.OPENSSL_VERSION.split()[1]
    assert shown["OpenSSL", "cryptography"] == backend.openssl_version_text().split()[1]
    assert shown["libpq", "psycopg"].startswith(f"{pq.version() // 10_000}.")


def test_a_broken_library_hides_no_other():
    libraries = {each["used_by"]: each for each in report(PSYCOPG_IMPL="missing")["libraries"]}
    assert (libraries["psycopg"]["version"], "'missing'" in libraries["psycopg"]["error"]) == (None, True)
    assert libraries["cryptography"]["version"]


def git(source, *arguments):
    settings = {"GIT_COMMITTER_DATE": f"{COMMIT_TIME} +0200", "GIT_CONFIG_GLOBAL": os.devnull}
    command = ["git", "-C", source, "-c", "user.name=A", "-c", "user.email=a@example.org", *arguments]
    return subprocess.check_output(command, env={"PATH": os.environ["PATH"], **settings}, text=True).strip()


def change(path, time):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(str(time))
    os.utime(path, (time, time))


def copy(source, target):
    subprocess.run([source / "debian/copy-source", target], check=True)
    build = read_build(target / "callfs")
    return build.revision, build.is_modified, build.source_time.timestamp()


@pytest.fixture
def source(tmp_path):
    source = tmp_path / "source"
    inputs = ("callfs/a.py", "twisted/b.py", "debian/requirements.txt", "etc/bundle/c.txt")
    for name in (*inputs, ".dockerignore", ".python-version"):
        change(source / name, COMMIT_TIME + 5)
    os.utime(shutil.copy(SOURCE / "debian/copy-source", source / "debian"), (0, 0))
    return source


@pytest.mark.tools
def test_stamp(source):
    assert copy(source, source.with_name("without-git")) == (None, False, COMMIT_TIME + 5)
    for arguments in (("init", "-q"), ("add", "."), ("commit", "-qm", "first")):
        git(source, *arguments)
    revision, archive = git(source, "rev-parse", "HEAD"), source / ".dev/archive"
    archive.parent.mkdir()
    assert copy(source, archive) == (revision, False, COMMIT_TIME)
    assert str(read_build(archive / "callfs")) == f"{revision[:12]} of 2023-11-14 22:13:20 UTC"

    git(source, "commit", "--allow-empty", "-qm", "a commit of the repository around the archive")
    change(archive / "twisted/dropin.cache", COMMIT_TIME + 50)
    assert copy(archive, source.with_name("package")) == (revision, False, COMMIT_TIME)
    change(archive / "debian/requirements.txt", COMMIT_TIME + 60)
    assert copy(archive, source.with_name("patched")) == (revision, True, COMMIT_TIME + 60)

    change(source / "callfs/new.py", COMMIT_TIME + 70)
    assert copy(source, source.with_name("modified"))[1:] == (True, COMMIT_TIME + 70)


@pytest.mark.parametrize("text", ["", "nonsense", "revision=a\nmodified=no\ntime=soon\n", "time=1\n"])
def test_a_damaged_stamp_counts_as_none(tmp_path, text):
    (tmp_path / "build.txt").write_text(text)
    assert read_build(tmp_path) is None
