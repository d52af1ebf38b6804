"""One rule chooses between a login and a node's configuration, for every command that can use both."""

from contextlib import closing

import pytest

from callfs.client import Client, servers
from tests.support.daemon import Daemon, callfs

COMMANDS = [
    "user add dora",
    "user remove bob",
    "user rotate bob",
    "user invite bob",
    "user list",
    "group add team",
    "key create --user bob",
    "policy set / --keep 30d",
    "webhook list",
    "status",
    "status --acknowledge corruption",
    "status --test-notification",
]


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    with (
        closing(Daemon(tmp_path_factory.mktemp("a"))) as local,
        closing(Daemon(tmp_path_factory.mktemp("b"))) as other,
    ):
        yield local.start(), other.start()


@pytest.fixture
def run(tmp_path):
    """A function that runs a command in a node's directory, with a login."""

    def run_logged_in(line, node, url, key, status=0):
        servers.save(tmp_path / "callfs/servers.json", {"default": servers.Server(url, key)})
        done = callfs(*line.split(), folder=node.folder, environment={"XDG_CONFIG_HOME": str(tmp_path)})
        assert done.returncode == status, done.stderr
        return done

    return run_logged_in


def groups_of(node):
    with Client(node.origin, node.keys["carol"]) as client:
        return set(client.groups())


@pytest.mark.parametrize("line", COMMANDS)
def test_two_stores_are_refused(nodes, run, line):
    local, other = nodes
    before = local.config_path.read_text()
    message = run(line, local, other.origin, other.keys["carol"], status=2).stderr
    assert (f"-c {local.config_path}" in message, "--server default" in message) == (True, True)
    assert local.config_path.read_text() == before


def test_either_option_chooses(nodes, run):
    local, other = nodes
    run(f"group add here -c {local.config_path}", local, other.origin, other.keys["carol"])
    run("group add there --server default", local, other.origin, other.keys["carol"])
    assert (groups_of(local) & {"here", "there"}, groups_of(other)) == ({"here"}, {"there"})


def test_a_login_in_the_environment_counts_too(nodes):
    local, other = nodes
    login = {"CALLFS_CLIENT_URL": other.origin, "CALLFS_CLIENT_KEY": other.keys["carol"]}
    done = callfs("user", "remove", "bob", folder=local.folder, environment=login)
    assert (done.returncode, "unset CALLFS_CLIENT_URL" in done.stderr) == (2, True)


def test_a_server_that_cannot_be_asked_is_another_store(nodes, run):
    local, other = nodes
    run("user remove bob", local, other.origin, "a-key-that-was-revoked", status=2)


def test_an_invalid_configuration_is_not_passed_over(nodes, run, tmp_path):
    broken, other = Daemon(tmp_path, {"log": {"level": "loud"}}), nodes[1]
    assert "--server default" in run("user remove bob", broken, other.origin, other.keys["carol"], status=2).stderr


def test_a_login_to_the_same_store_is_no_conflict(nodes, run):
    local = nodes[0]
    run("group add same", local, local.origin, local.keys["carol"])
    assert "for alice" in run("key create", local, local.origin, local.keys["alice"]).stderr
    assert "Target: the local node" in run("user add emma", local, local.origin, local.keys["alice"]).stderr


def test_a_lost_key_can_be_replaced_on_the_node(run, tmp_path):
    with closing(Daemon(tmp_path)) as node:
        assert run("user rotate carol", node.start(), node.origin, "a-key-that-was-revoked").stdout
        node.terminate()
        assert run("user rotate carol", node, node.origin, node.keys["carol"]).stdout


def test_a_restored_copy_is_another_store(nodes, run, tmp_path):
    original, folder = nodes[0], tmp_path / "copy"
    folder.mkdir()
    assert callfs("backup", str(tmp_path / "backup"), "-c", str(original.config_path)).returncode == 0
    with closing(Daemon(folder)) as copy:
        assert callfs("restore", str(tmp_path / "backup"), "-c", str(copy.config_path)).returncode == 0
        run("group add copied", copy, original.origin, original.keys["carol"], status=2)
        run("group add copied", copy.start(), original.origin, original.keys["carol"], status=2)
