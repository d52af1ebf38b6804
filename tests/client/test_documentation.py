"""The client keeps the promises of its guide, whose examples run in ``tests/manual``."""

import ast
import subprocess
import sys
from pathlib import Path

import pytest

from callfs.client import Client
from etc.dev import async_stubs
from tests.support.daemon import Daemon


@pytest.mark.parametrize("transport", ["http"], indirect=True)
def test_private_files_stay_private(daemon: Daemon, home: str, tmp_path: Path) -> None:
    """A private file stays private when it is overwritten or downloaded."""
    with Client(daemon.origin, daemon.keys["alice"]) as files:
        files.write(f"{home}/secret", b"secret", private=True)
        assert files.write(f"{home}/secret", b"secret", readers="keep").readers == "private"
        files.download(f"{home}/secret", tmp_path / "secret")
    assert (tmp_path / "secret").stat().st_mode & 0o777 == 0o600


def test_the_types_of_the_asynchronous_client_are_current() -> None:
    saved, current = (ast.parse(text).body[-1] for text in (async_stubs.STUB.read_text(), async_stubs.generate()))
    assert ast.unparse(saved) == ast.unparse(current), "run 'make stubs'"


def test_no_server_is_imported() -> None:
    """The client loads nothing of the server, nor anything that isn't in the standard library."""
    code = (
        "import sys; before = set(sys.modules); import callfs.client; "
        # The build of Python generates that module, so the list of the standard library lacks it.
        "standard = {*sys.stdlib_module_names, '_missing_stdlib_info'}; "
        "print(*sorted({name.split('.')[0] for name in set(sys.modules) - before} - standard)); "
        "print(*sorted(name for name in sys.modules if name.startswith('callfs.') and 'client' not in name))"
    )
    ran = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True, timeout=60)
    assert ran.stdout.split() == [
        "callfs",
        "callfs.media_types",
        "callfs.migrations",
        "callfs.migrations.logins",
        "callfs.runtime",
        "callfs.runtime.file_status",
        "callfs.runtime.portable",
        "callfs.runtime.variables",
    ]
