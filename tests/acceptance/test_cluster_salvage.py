"""Salvage and adoption in a cluster of real nodes."""

import os
import shutil
import sqlite3
from contextlib import closing

import pytest

from callfs.metadata.raft.state_files import current_state
from tests.acceptance.test_backup import command
from tests.acceptance.test_cluster_recovery import CODED, PLAIN, running, shard_labels, succeeds
from tests.acceptance.test_salvage import overwrite
from tests.support.daemon import callfs_begun
from tests.support.waiting import eventually

pytestmark = [pytest.mark.timeout(140), pytest.mark.slow, pytest.mark.full]
LATER = {"/later/coded": os.urandom(100_000), "/later/plain": b"later"}


def fsck_with_all_disks(site, *options):
    first, *others = site.nodes
    servers = [
        site.stack.enter_context(callfs_begun("fsck", "--serve-disk", "-c", str(node.config_path)))
        for node in others
    ]
    for node in others:
        eventually(node.health, what="a listening server")
    done = first.fsck(*options, *(f"--node={node.origin}" for node in others))
    assert "Salvaged" in done.stdout or "Adopted" in done.stdout, done.stderr
    assert [server.wait(20) for server in servers] == [0, 0]
    return done


def lose_metadata_after_more_writes(site):
    succeeds(site.nodes[0], "backup", "--cluster", site.backups)
    client = site.nodes[2].client()
    assert client.put("/later/coded", LATER["/later/coded"], "erasure=true").status == 201
    client.stored("/later/plain", LATER["/later/plain"])
    eventually(lambda: all(len(shard_labels(node)) == len(CODED) + 1 for node in site.nodes), what="labels")
    site.lose_metadata()


def test_a_raft_member(tmp_path):
    with running(tmp_path, "raft") as site:
        first, *others = site.nodes
        assert first.client().content("/plain/2") == PLAIN["/plain/2"]
        first.terminate()
        site.cluster.close()
        database = current_state(first.folder / "raft")
        with closing(sqlite3.connect(database)) as connection:
            pages = connection.execute("SELECT pageno FROM dbstat WHERE name = 'blobs_by_place'").fetchone()
        overwrite(database, pages)
        for node in site.nodes:
            node.settings["raft"].pop("peers", None)
            node.write_config({"raft": {"bootstrap": False}})
        assert "other nodes may have the metadata" in first.fsck("--salvage").stderr
        done = fsck_with_all_disks(site, "--salvage", "--force")
        assert (done.returncode, "had not received" in done.stderr) == (1, True), done.stdout
        for node in others:
            shutil.rmtree(node.folder / "raft")
        site.start()
        assert {path: others[1].client("carol").content(path) for path in CODED | PLAIN} == CODED | PLAIN


@pytest.mark.parametrize("kind", ["postgres", "redis"])
def test_a_database_server(tmp_path, kind):
    with running(tmp_path, kind) as site:
        site.nodes[0].terminate()
        assert "not empty" in site.nodes[0].fsck("--salvage").stderr
        site.nodes[0].start()
        lose_metadata_after_more_writes(site)
        assert fsck_with_all_disks(site, "--salvage", "--backup", site.backups).returncode == 1
        site.start()
        files = CODED | PLAIN | {f"/recovered{path}": content for path, content in LATER.items()}
        assert {path: site.nodes[1].client("carol").content(path) for path in files} == files
        assert {site.nodes[1].client("bob").get(path).status for path in files} == {404}


def test_adoption_from_all_disks(tmp_path):
    with running(tmp_path, "raft") as site:
        lose_metadata_after_more_writes(site)
        assert "unclaimed_blob: /later/coded" in command(site.nodes[0], "restore", site.backups).stdout
        assert fsck_with_all_disks(site, "--adopt-unclaimed").returncode == 0
        site.start()
        site.check(CODED | PLAIN | LATER)
