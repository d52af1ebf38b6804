"""The quick starts for one node. ``test_home_server.py`` and ``test_cluster_setup.py`` run the others."""

from __future__ import annotations

import re

import pytest

from tests.support.manual import block, blocks, shown

pytestmark = pytest.mark.timeout(300)

URL = "https://files.example.org:8443"


def general(text):
    """Replace the numbers, sizes, IDs and tokens, which differ in each run."""
    return re.sub(r"(?<=/download/)\S+|(?<=snapshot )\w+|[\d.]+( \w?i?B)?", "_", text)


def follow(machine, page, commands, typed=""):
    """Run a block, and check that its output includes what the page shows."""
    machine.run(commands, typed)
    assert general(shown(page, commands)) in general(machine.output)


@pytest.fixture
def https_node(machine):
    """A node with a self-signed certificate, on which the administrator is logged in."""
    machine.run(block("https", "self-signed"))
    machine.configure(block("https", "cert_file"))
    machine.run(block("https", "--cacert"))
    machine.run(f"callfs login --ca-file /etc/callfs/server.crt {URL}", typed=machine.key)
    return machine


def test_a_login_needs_a_name_of_the_certificate(https_node):
    for host in ("localhost", "127.0.0.1"):
        login = f"callfs login --ca-file /etc/callfs/server.crt https://{host}:8443"
        assert https_node.attempt(login, typed=https_node.key)
        assert f"not valid for '{host}'. Use a host name" in https_node.output


def test_application_backend(node):
    setup, store, refused, link, changes = blocks("application")
    node.run(setup)
    for each in (store, changes):
        assert node.run(each) == shown("application", each)
    assert node.attempt(refused)
    assert node.output.startswith(shown("application", refused))
    assert node.run(link) == shown("application", link)


def test_backup_target(https_node):
    """One machine is both the server and the client. The snapshot returns, and the stolen key is useless."""
    node = https_node.fork_commands()
    node.run("mkdir Documents; seq 100000 > Documents/numbers")
    settings, add_user, protect, back_up, restore, note, attack, roll_back, find, revoke, recover = blocks(
        "backup-target"
    )
    node.configure(settings)
    node.run(add_user + protect)
    assert "restricted" in node.run("callfs user list")
    follow(node, "backup-target", back_up)
    node.run(restore + note + attack)
    assert node.run("restic --cacert server.crt --no-lock list snapshots") == ""
    assert node.attempt("callfs trash empty /laptop --yes")

    follow(node, "backup-target", roll_back)
    newer = node.run(find)
    assert newer.startswith("/laptop/index/")
    node.run(f"callfs rm {' '.join(newer.split())}\n{revoke}")
    assert node.attempt("restic --cacert server.crt --no-lock list snapshots")
    follow(node, "backup-target", recover)
    node.run("diff -r Documents recovered/Documents")
