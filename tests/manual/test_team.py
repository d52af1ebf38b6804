"""The pages on teams and permissions."""

import pytest

from tests.manual.test_cluster_setup import start_on_one_machine
from tests.support.manual import block, blocks, shown

pytestmark = pytest.mark.timeout(300)


def test_set_up_a_team(new_machine):
    """The guide runs on three Raft nodes. Its user has no configuration, and checks the result on another node."""
    machine = new_machine()
    machine.run("export CALLFS_AUTH__RESTRICT_NEW_USERS=true")
    start_on_one_machine(machine)
    configuration = machine.read("node-1/config.yaml")
    machine.run('echo "$KEY" | callfs login "$BASE"')
    machine.run(block("home-server", "user add $name"))
    machine.run(block("home-server", "callfs mkdir"))
    machine.run(block("home-server", "key create"))
    access = block("home-server", "callfs access")
    assert machine.run(access) == shown("home-server", access)

    machine.run("BASE=https://127.0.0.3:8443")
    machine.run('as() { CALLFS_CLIENT_URL=$BASE CALLFS_CLIENT_KEY=$(cat keys/$1) callfs "${@:2}"; }')
    machine.run("echo draft | as alice put - /shared/plan.txt; echo final | as bob put - /shared/plan.txt")
    output = machine.run("as ci cat /shared/plan.txt; as bob tree /")
    assert "final" in output
    assert ("bob" in output, "alice" in output) == (True, False)
    assert len(machine.attempt("as bob ls /home/alice; as ci rm /shared/plan.txt")) == 2
    machine.run("for name in alice bob erin; do echo $name | as $name put - /home/$name/notes; done")
    machine.run("echo notes | as erin put - /shared/erins")
    machine.run(block("home-server", "user remove"))
    assert machine.attempt("as erin ls /shared")
    machine.run("as bob rm /shared/erins")
    machine.run("as bob trash restore /shared/erins")
    assert machine.read("node-1/config.yaml") == configuration


def test_permissions(node):
    node.run('echo "$KEY" | callfs login "$BASE"; callfs user add bob --restricted; callfs group add team bob')
    node.run("call -X POST $BASE/v1/files/projects/")
    for each in blocks("sharing"):
        output = node.run(each)
        if "--user bob" in each:
            assert output.startswith(shown("sharing", each))
    node.run("""call -X PATCH -d '{"others_may_create": false}' $BASE/v1/policy/projects""")
    node.run(block("rest", "/v1/grants"))
    assert "others-may-create" not in node.run("callfs policy show /projects")
