"""The quick starts for one node. ``test_home_server.py`` and ``test_cluster_setup.py`` run the others."""

import re
import shutil

import pytest

from tests.support.manual import block, blocks, shown
from tests.support.npm import node_modules

pytestmark = pytest.mark.timeout(300)

URL = "https://files.example.org:8443"


def general(text):
    """Replace the numbers, sizes, IDs and tokens, which differ in each run."""
    return re.sub(r"(?<=/download/)\S+|(?<=token=)\S+|[\d.]+( \w?i?B)?", "_", text)


def follow(machine, page, commands, typed=""):
    """Run a block, and check that its output includes what the page shows."""
    machine.run(commands, typed)
    assert general(shown(page, commands)) in general(machine.output)


@pytest.fixture
def https_node(machine):
    """A node with a self-signed certificate, on which the administrator is logged in."""
    machine.run(block("https", "self-signed"))
    machine.configure(block("https", "cert_file"))
    machine.run(block("https", "chown root:callfs"))
    machine.run(block("https", "--cacert"))
    machine.run(f"callfs login --ca-file /etc/callfs/server.crt {URL}", typed=machine.key)
    return machine


def test_a_login_needs_a_name_of_the_certificate(https_node):
    for host in ("localhost", "127.0.0.1"):
        login = f"callfs login --ca-file /etc/callfs/server.crt https://{host}:8443"
        assert https_node.attempt(login, typed=https_node.key)
        assert f"not valid for '{host}'. Use a host name" in https_node.output


def test_application_backend(server):
    server.configure(block("application", "cors_origins"))
    server.run("systemctl restart callfs")
    server.wait_for("curl -fsS $BASE/health/ready")
    server.run(block("application", "--signing"))
    shutil.copytree(node_modules("9.0.3", "jsonwebtoken"), server.path("node_modules"))
    server.write("sign.mjs", block("application", "jwt.sign"))
    use = block("application", "node sign.mjs")
    assert server.run(use) == shown("application", use)

    server.run("callfs cp /home/app/eve/invoice.txt /home/app/eve/old.txt; callfs rm /home/app/eve/old.txt")
    assert "old.txt" in server.run("callfs trash ls /home/app")
    server.run(block("application", "callfs erase"))
    assert "eve" not in server.run("callfs trash ls /home/app; callfs ls /home/app")


def check_backup_target(node):
    """
    Follow the guide for a backup target. The snapshot returns, and the stolen key is useless.

    :param node: the home guide's server, which is also the laptop.
    """
    node.run("mkdir Documents; seq 100000 > Documents/numbers")
    enable, protect, back_up, note, attack, roll_back, find, revoke, recover = blocks("backup-target")
    assert shown("backup-target", enable) in node.run(enable)
    node.run(protect)
    assert re.search(r"laptop .*\brestricted", node.run("callfs user list"))
    node.run(back_up + "diff -r Documents restored/Documents")
    node.run(note + attack)
    assert node.run("restic --no-lock list snapshots") == ""
    assert node.attempt("callfs trash empty /laptop --yes")

    follow(node, "backup-target", roll_back)
    newer = node.run(find)
    assert newer.startswith("/laptop/index/")
    node.run(f"callfs rm {' '.join(newer.split())}\n{revoke}")
    assert node.attempt("restic --no-lock list snapshots")
    follow(node, "backup-target", recover)
    node.run("diff -r Documents recovered/Documents")
    node.run("unset AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY RESTIC_REPOSITORY RESTIC_PASSWORD")
