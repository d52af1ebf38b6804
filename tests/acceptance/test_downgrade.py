"""Release 0.5.0 would purge protected history and held objects, so it must refuse a store of format 6."""

import subprocess
import sys

import pytest

from tests.support.releases import extract_release


@pytest.fixture(scope="module")
def old_code(tmp_path_factory, needs_tools):
    return extract_release(tmp_path_factory.mktemp("released"), "0.5.0")


@pytest.mark.full_if(small_files=["postgres", "redis"])
def test_release_0_5_refuses_an_upgraded_store(start_daemon, small_files, old_code):
    node = start_daemon(small_files, fresh=True, environment={"PYTHONPATH": str(old_code)})
    node.client().stored("/file", b"content" * 1000)
    assert node.terminate() == 0
    node.fresh, node.environment = False, {}
    assert node.start().terminate() == 0
    for command in (["server"], ["fsck", "--remove-lost"]):
        arguments = [sys.executable, "-m", "callfs", *command, "-c", str(node.config_path)]
        result = subprocess.run(arguments, cwd=old_code, capture_output=True, text=True, timeout=60, check=False)
        text = result.stdout + result.stderr
        assert result.returncode == 1, text
        assert "reinstall the newer version" in text or "use the version of CallFS that wrote it" in text, text
    assert node.start().client().content("/file") == b"content" * 1000
