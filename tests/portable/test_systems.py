"""Runs ``checks.py`` on Linux, and with the light wheel on CPython for Windows under Wine."""

import os
import re
import shutil
import signal
import subprocess
import sys
import zipfile
from importlib.util import find_spec
from pathlib import Path

import pytest

from tests.support.daemon import Daemon
from tests.support.forking import child_environment
from tests.support.waiting import eventually
from tests.test_light_wheel import wheels

__all__ = ["wheels"]

CHECKS = Path(__file__).with_name("checks.py")
WINDOWS_PYTHON = Path(sys.prefix, "windows/python.exe")
GROUPS = ("Transfers", "Privacy", "Names", "Windows", "RealServer")


@pytest.fixture(scope="module")
def login(tmp_path_factory):
    """The variables that make the checks use a real server over HTTPS."""
    daemon = Daemon(tmp_path_factory.mktemp("node"), secure=True)
    try:
        yield {
            "CALLFS_CLIENT_URL": daemon.start().origin,
            "CALLFS_CLIENT_KEY": daemon.keys["carol"],
            "CALLFS_CLIENT_CA_FILE": str(daemon.cert_path),
            "CALLFS_TEST_DIRECTORY": "/checks",
        }
    finally:
        daemon.close()


@pytest.fixture(scope="module")
def wine(wheels, tmp_path_factory):
    """The environment of a new Wine installation that has the light wheel, click and fsspec."""
    is_installed = shutil.which("wine") and WINDOWS_PYTHON.exists()
    assert is_installed, f"Wine or its Python is missing: run 'etc/dev/require-windows-python {sys.prefix}'"
    directory = tmp_path_factory.mktemp("wine")
    with zipfile.ZipFile(wheels[1]) as archive:
        archive.extractall(directory / "packages")
    for name in ("click", "fsspec"):
        shutil.copytree(Path(find_spec(name).origin).parent, directory / "packages" / name)
    environment = {
        "PATH": os.environ["PATH"],
        "HOME": str(directory),
        "LC_ALL": "C.UTF-8",
        "WINEPREFIX": str(directory / "prefix"),
        "WINEDEBUG": "-all",
        "WINEDLLOVERRIDES": "mscoree,mshtml=",  # Wine would offer to download them
        "PYTHONPATH": f"Z:{directory / 'packages'}",
        "PYTHONSAFEPATH": "1",
    }
    (directory / "prefix").mkdir()
    # Wine would otherwise stop and start its services between the programs.
    subprocess.run(["wineserver", "--persistent"], env=environment, check=True)
    try:
        subprocess.run(["wine", "wineboot"], env=environment, stderr=subprocess.DEVNULL, check=True)
        yield environment
    finally:
        subprocess.run(["wineserver", "--kill"], env=environment, check=False)
        subprocess.run(["wineserver", "--wait"], env=environment, check=False)
        shutil.rmtree(directory / "prefix")  # it has 700 MB


@pytest.fixture
def wine_login(wine, login):
    return wine | login | {"CALLFS_CLIENT_CA_FILE": f"Z:{login['CALLFS_CLIENT_CA_FILE']}"}


def check(python, environment, *groups):
    done = subprocess.run([*python, CHECKS, "-v", *groups], env=environment, input=b"", capture_output=True)
    report = (done.stdout + done.stderr).decode(errors="replace")
    assert done.returncode == 0, report
    assert "... ok" in report, report


def test_all_groups_are_listed():
    assert tuple(re.findall(r"class (\w+)\(Case\)", CHECKS.read_text())) == GROUPS


@pytest.mark.slow
def test_linux_with_the_stand_in():
    check([sys.executable], child_environment())


@pytest.mark.full
def test_linux_with_the_real_server(login):
    check([sys.executable], child_environment(login))


@pytest.mark.full
@pytest.mark.timeout(600)
@pytest.mark.parametrize("group", GROUPS)
def test_wine_with_the_real_server(wine_login, group):
    check(["wine", WINDOWS_PYTHON], wine_login, group)


@pytest.mark.full
@pytest.mark.timeout(600)
def test_wine_with_the_stand_in(wine):
    check(["wine", WINDOWS_PYTHON], wine, "Names", "Privacy")


@pytest.mark.full
@pytest.mark.timeout(600)
def test_wine_applies_the_privacy_and_ends_on_ctrl_c(wine_login, tmp_path):
    """Wine turns an access control list into a mode, which is a witness that shares no code with the client."""
    callfs = ["wine", WINDOWS_PYTHON, "-m", "callfs"]
    for arguments in (["/modes/open"], ["/modes/secret", "--private"]):
        subprocess.run(
            [*callfs, "put", "-", *arguments], env=wine_login, input=b"text", capture_output=True, check=True
        )
    for arguments, last_words in [
        (["sync", "--watch", ":/modes", "copy"], b"callfs sync: interrupted"),
        (["watch", "/modes"], b"to resume, use --cursor"),
    ]:
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        with subprocess.Popen([*callfs, *arguments], env=wine_login, cwd=tmp_path, umask=0o022, **pipes) as process:
            try:
                process.stderr.readline()
                eventually(lambda: sorted(each.name for each in tmp_path.glob("copy/*")) == ["open", "secret"])
                process.send_signal(signal.SIGINT)
                assert (process.wait(10), last_words in process.stderr.read()) == (130, True)
            finally:
                process.kill()
    modes = {each.name: each.stat().st_mode & 0o007 for each in tmp_path.glob("copy/*")}
    assert modes == {"open": 0o004, "secret": 0}
