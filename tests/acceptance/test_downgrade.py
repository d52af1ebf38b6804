"""The previous release refuses a store that this version has created or upgraded."""

import subprocess
import sys

import pytest


@pytest.mark.full_if(small_files=["postgres", "redis"])
@pytest.mark.parametrize("is_upgraded", [True, False], ids=["upgraded", "new"])
def test_the_previous_release_refuses_the_store(start_daemon, small_files, released_code, is_upgraded):
    node = start_daemon(
        small_files, fresh=True, environment={"PYTHONPATH": str(released_code)} if is_upgraded else {}
    )
    node.client().stored("/file", b"content" * 1000)
    assert node.terminate() == 0
    node.fresh, node.environment = False, {}
    assert node.start().terminate() == 0
    for command in (["server"], ["fsck", "--remove-lost"]):
        arguments = [sys.executable, "-m", "callfs", *command, "-c", str(node.config_path)]
        result = subprocess.run(
            arguments, cwd=released_code, capture_output=True, text=True, timeout=60, check=False
        )
        text = result.stdout + result.stderr
        assert result.returncode == 1, text
        assert "newer CallFS" in text, text
    assert node.start().client().content("/file") == b"content" * 1000
