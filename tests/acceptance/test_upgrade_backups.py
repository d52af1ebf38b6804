"""A directory of backups outlasts an upgrade, the return to the previous release's backup, and another upgrade."""

import pytest

from tests.acceptance.test_second_copies import copies, put  # noqa: F401
from tests.support.daemon import callfs


@pytest.mark.slow
def test_backups_continue_across_upgrades_and_a_downgrade(copies, released_code):  # noqa: F811
    released = {"PYTHONPATH": str(released_code)}

    def as_released(command, node, place):
        done = callfs(command, "-c", str(node.config_path), str(place), environment=released, folder=node.folder)
        assert done.returncode == 0, done.stderr

    def run_and_upgrade(node, name):
        node.environment = released
        as_released("backup", put(node.start(), f"{name}-old"), copies.backups)
        node.terminate()
        node.environment = {}
        assert not copies.back_up(put(node.start(), f"{name}-new"), "--keep=9")["diverged"]
        node.terminate()

    run_and_upgrade(copies.empty(), "first")
    as_released("restore", downgraded := copies.empty(), min(copies.paths))
    run_and_upgrade(downgraded, "second")
    assert copies.restore_files()[0] == {"first-old", "second-old", "second-new"}
