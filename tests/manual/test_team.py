"""The pages on teams and permissions."""

import pytest
from playwright.sync_api import expect

from tests.manual.test_cluster_setup import start_on_one_machine
from tests.support.browser import button, chromium, entry, sign_in, use_served_modules, window
from tests.support.home_server import URL
from tests.support.manual import block, blocks, fill, shown

pytestmark = pytest.mark.timeout(300)


def add_people(machine):
    """Add the guide's users, and save each one's key in ``keys``."""
    output = machine.run(block("home-server", "user add alice").partition(">")[0])
    for name, key in map(str.split, output.splitlines()):
        machine.write(f"keys/{name}", key)


def test_set_up_a_team(new_machine):
    """A share, a limited key and a removal take effect on another Raft node. The user has no configuration."""
    machine = new_machine()
    start_on_one_machine(machine)
    configuration = machine.read("node-1/config.yaml")
    machine.run('echo "$KEY" | callfs login "$BASE"')
    add_people(machine)
    machine.run(block("home-server", "callfs mkdir"))
    machine.run("callfs user add ci; callfs grant /family ci write")
    machine.run("callfs key create --user ci --path /family --level read --expires 30d > keys/ci")
    assert "user:ci         write   grant on /family" in machine.run("callfs access /family")

    machine.run("BASE=https://127.0.0.3:8443")
    machine.run('as() { CALLFS_CLIENT_URL=$BASE CALLFS_CLIENT_KEY=$(cat keys/$1) callfs "${@:2}"; }')
    machine.run("echo draft | as alice put - /family/plan.txt; echo final | as bob put - /family/plan.txt")
    output = machine.run("as ci cat /family/plan.txt; as bob tree /")
    assert "final" in output
    assert ("bob" in output, "alice" in output) == (True, False)
    assert len(machine.attempt("as bob ls /home/alice; as ci rm /family/plan.txt; as ci ls /home/ci")) == 3
    machine.run("for name in alice bob erin; do echo $name | as $name put - /home/$name/notes; done")
    machine.run("echo notes | as erin put - /family/erins")
    machine.run("callfs user remove erin")
    assert machine.attempt("as erin ls /family")
    machine.run("as bob rm /family/erins")
    machine.run("as bob trash restore /family/erins")
    assert machine.read("node-1/config.yaml") == configuration


@pytest.mark.browser
@pytest.mark.tools
def test_a_working_day(server):
    """Two people edit one document in turn, the share is renamed, and a rollback restores the morning's state."""
    server.run(block("home-server", "callfs mkdir"))
    keys = {name: server.run(f"callfs key create --user {name}").strip() for name in ("alice", "bob", "erin")}

    def on_computer_of(name, commands):
        home = f"/computers/{name}"
        environment = f"HOME={home} XDG_CONFIG_HOME={home}/.config"
        return server.run(f"(mkdir -p {home}; cd {home}; export {environment}\n{commands}\n)")

    def plan(directory="/family"):
        (text,) = {on_computer_of(name, f"callfs cat {directory}/plan.txt") for name in keys}
        return text

    for name, key in keys.items():
        on_computer_of(name, f"echo {key} | callfs login {URL}")
    on_computer_of("alice", fill(block("clients", "rclone mount"), key=keys["alice"]).partition("rclone sync")[0])
    on_computer_of("alice", "echo Monday: paint the fence > plan.txt; callfs put plan.txt /family/")
    morning = plan()
    server.run("MORNING=$(date -u +%Y-%m-%dT%H:%M:%S.%6NZ)")

    on_computer_of("bob", "callfs get /family/plan.txt; echo Tuesday: mow the lawn >> plan.txt")
    on_computer_of("bob", "callfs put plan.txt /family/")
    assert plan() == morning + "Tuesday: mow the lawn\n"
    on_computer_of("alice", "rclone copy files:family/plan.txt .; echo Wednesday: rest >> plan.txt")
    on_computer_of("alice", "rclone copy plan.txt files:family")
    noon = plan()
    assert noon == morning + "Tuesday: mow the lawn\nWednesday: rest\n"
    with server.network.entered(), chromium() as browser, window(browser) as page:
        use_served_modules(page)  # this network cannot reach npm
        sign_in(page, "https://127.0.0.1", keys["bob"], "/family")
        entry(page, "plan.txt").click()
        button(page, "Edit").click()
        expect(page.get_by_label("Content")).to_have_value(noon)
        page.get_by_label("Content").fill("Cancel everything\n")
        button(page, "Save").click()
        expect(page.locator("#editor [role=status]")).to_have_text("Saved")
    assert plan() == "Cancel everything\n"

    server.run("callfs mv /family /household")
    on_computer_of("bob", "callfs mv /household/plan.txt /household/old-plan.txt")
    output = on_computer_of("alice", "callfs rollback /household --to $MORNING --renames")
    assert output == "1 file restored, 1 rename undone, 0 newer files left in place.\n"
    assert plan("/household") == morning
    assert on_computer_of("erin", "callfs ls /household") == "plan.txt\n"
    assert len(on_computer_of("bob", "callfs versions /household/plan.txt --json").splitlines()) >= 3


def test_permissions(server):
    server.run("callfs group add team bob")
    server.run("call -X POST $BASE/v1/files/projects/")
    for each in blocks("sharing"):
        output = server.run(each)
        if "--user bob" in each:
            assert output.startswith(shown("sharing", each))
    server.run("""call -X PATCH -d '{"others_may_create": false}' $BASE/v1/policy/projects""")
    server.run(block("rest", "/v1/grants"))
    assert "others-may-create" not in server.run("callfs policy show /projects")
