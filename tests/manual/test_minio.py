"""
The page "Move from MinIO". The blocks that need MinIO or ``mc`` run in the full tier.

``test_containers.py`` runs its Compose service.
"""

import json
import shlex

import pytest

from callfs.cli.config import new_key
from tests.support.manual import block
from tests.support.minio import OFFLINE, program


@pytest.fixture
def moved(machine):
    """A machine that runs the page's node, and has signed in."""
    machine.run(
        f"export CALLFS_ROOT_USER=app CALLFS_ROOT_PASSWORD={new_key()} CALLFS_BUCKETS=uploads,assets:public"
    )
    machine.run("URL=http://127.0.0.1:8443 NEW_URL=http://127.0.0.1:9000")
    machine.run("rm -r /etc/callfs; callfs serve storage >/run/log 2>&1 &")
    machine.wait_for("curl -fs $NEW_URL/minio/health/ready")
    machine.run(block("minio", "callfs login"))
    return machine


def test_administration(moved):
    output = moved.run(block("minio", "mc admin user add"))
    assert "AWS_SECRET_ACCESS_KEY" in output, output
    assert "group:editors" in output
    assert "100" in moved.run("callfs du /uploads")
    moved.run("callfs share --upload /uploads; callfs fsck --deep -c storage/config.yaml")
    moved.run("callfs watch /uploads >/run/watched &")
    moved.wait_for("echo 1 >f; callfs put f /uploads/f; grep -q /uploads/f /run/watched")
    assert "/uploads/f" in moved.run("callfs rm /uploads/f; callfs trash ls /uploads")
    assert moved.attempt("callfs status")
    assert "backup" in moved.output


@pytest.mark.full
def test_move(moved):
    moved.run(f"export {shlex.join(f'{name}={value}' for name, value in OFFLINE.items())}")
    moved.run(f"ln -sf {program('mc')} {program('minio')} /usr/local/bin")
    moved.run("OLD_URL=http://127.0.0.1:9100 OLD_USER=old OLD_PASSWORD=old-secret")
    moved.write(".mc/config.json", json.dumps({"version": "10", "aliases": {}}))
    moved.run("export MINIO_ROOT_USER=$OLD_USER MINIO_ROOT_PASSWORD=$OLD_PASSWORD")
    moved.run("minio server --address 127.0.0.1:9100 old-data >/run/old 2>&1 &")
    moved.wait_for("curl -fs $OLD_URL/minio/health/cluster")
    moved.run("mc alias set old $OLD_URL old old-secret; mc mb old/uploads old/assets")
    moved.run(
        "echo 1 | mc pipe old/uploads/d/a; echo 2 | mc pipe old/assets/d/b; mc anonymous set download old/assets"
    )

    def status(path):
        return moved.run(f"curl -so /dev/null -w '%{{http_code}}' $NEW_URL{path}")

    moved.run(block("minio", "mc mirror"))
    moved.run("cd storage\n" + block("minio", "callfs import"))
    assert "not imported: the bucket's policy" in moved.output
    assert moved.run("mc diff old/uploads new/uploads; mc diff old/assets new/assets") == ""
    assert moved.run("mc cat new/uploads/d/a; curl -fs $NEW_URL/assets/d/b") == "1\n2\n"
    assert "anyone" in moved.run(block("minio", "mc anonymous set none"))
    assert [status(path) for path in ("/uploads/d/a", "/assets")] == ["403", "403"]
