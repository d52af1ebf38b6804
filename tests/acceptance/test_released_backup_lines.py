"""Two copies of a store continue a release's lines of backups; see ``tests/releases/backup_lines.py``."""

import json
from contextlib import closing

import pytest

from tests.releases.backup_lines import use_repository
from tests.releases.installation import run, samples
from tests.support.archives import unpack
from tests.support.daemon import Daemon, callfs

pytestmark = [pytest.mark.slow, samples(since=7)]


@pytest.fixture
def released(sample, tmp_path):
    unpack(sample / "backup-lines.tar.xz", tmp_path)
    use_repository(tmp_path)
    return tmp_path


@pytest.fixture(params=["directory", pytest.param("repository", marks=pytest.mark.tools)])
def offsite(request, released):
    """The options that add the repository."""
    return [f"--offsite={released / 'offsite.env'}"] * (request.param == "repository")


def node_in(directory):
    saved = json.loads((directory.parent / "clients.json").read_text())
    return Daemon(directory, {"auth": saved["auth"]})


def upgraded_node_in(directory):
    with closing(node_in(directory)) as node:
        node.start()
        assert node.terminate() == 0
    return node


def back_up(node, backups, *options):
    return json.loads(callfs("backup", "--json", "-c", str(node.config_path), *options, str(backups)).stdout)


def test_the_owner_and_the_diverged_copy_keep_their_roles(released, offsite):
    """A restore takes the owner's files, although the other copy has made the newest backup."""
    backups = released / "backups"
    for name, is_diverged in (("original", False), ("restored", True)):
        node = upgraded_node_in(released / name)
        result = back_up(node, released / f"backups-of-{name}" if offsite else backups, "--keep=9", *offsite)
        assert (result["diverged"], result["ok"]) == (is_diverged, not is_diverged), result
    run("restore", "--to", released / "files", *offsite, released / "downloads" if offsite else backups)
    assert {each.name: each.read_text() for each in (released / "files").iterdir()} == {
        name: name for name in ("common", "original")
    }


def test_pruning_spares_the_changes_that_the_owner_lacks(released):
    def manifests():
        return [json.loads(each.read_text()) for each in sorted(released.glob("backups/*/backup.json"))]

    before, node = manifests(), node_in(released / "original")
    run("backup", "--prune", "--keep=1", released / "backups", "-c", node.config_path)
    of_restored = [each for each in before if each["claim"]["installation"] != "original"]
    assert [each for each in manifests() if each["claim"]["installation"] != "original"] == of_restored


def test_the_status_reports_what_the_backups_have_found(released):
    node = node_in(released / "restored")
    findings = json.loads(callfs("status", "--json", "-c", str(node.config_path)).stdout)["findings"]
    assert {"backup_diverged", "backup_job_failed"} <= {each["code"] for each in findings}


def test_a_backup_after_damage_reads_all_content(released):
    """Otherwise it would link to the damaged blob."""
    run("backup", "--keep=1", released / "damaged", "-c", upgraded_node_in(released / "restored").config_path)
    assert "intact" in run("backup", "--verify", released / "damaged")
