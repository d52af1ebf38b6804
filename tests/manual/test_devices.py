"""The device guide's two-way sync, for an invited member after ``callfs setup``."""

import json
import re

import pytest

from tests.support.manual import block

pytestmark = pytest.mark.timeout(300)

URL = "https://files.example.org"
PASSWORD = "correct horse battery"
UNIT = ".config/systemd/user/callfs-home.service"


def unit_setting(machine, name, unit=UNIT):
    """Return a value of one of the guide's units, with the substitutions that systemd makes."""
    (value,) = re.findall(rf"^{name}=(.*)$", machine.read(unit).replace("\\\n", " "), re.MULTILINE)
    return value.replace("%h", "/home/reader")


def test_guide_syncs_two_folders_in_the_foreground_and_as_units(server):
    server.run("callfs mkdir /family --share-with user:alice")
    server.as_member().run("echo server | callfs put - /home/alice/there")
    home, family = (
        json.loads(
            server.run(f"call -d '{json.dumps({'label': 'laptop', 'path': path, 'url': URL})}' {URL}/v1/devices")
        )
        for path in ("/home/alice", "/family")
    )
    server.run("export XDG_CONFIG_HOME=~/.config; mkdir -p .local/bin; ln -s $(which callfs) .local/bin/")
    login, watch = block("devices", "--name alice-home").splitlines()
    server.run(login, typed=home["key"])
    server.run(f"{watch} &")
    server.wait_for("grep -x server CallFS-alice/there")

    status = block("devices", "--status").strip()
    server.wait_for(status)
    server.run("ln -s there CallFS-alice/link")
    server.wait_for(f"({status} || true) | grep 'link: not synced, because it is a symlink'")
    server.write(UNIT, block("devices", "[Service]"))
    assert server.run("kill $!; wait $! || echo $?").strip() == unit_setting(server, "SuccessExitStatus")

    server.run(block("devices", "--name alice-family"), typed=family["key"])
    server.run(f"({block('devices', 'sed ')}\n)")
    units = [UNIT.replace("home", "family"), UNIT]
    server.run(
        f"XDG_RUNTIME_DIR=/run systemd-analyze --user verify --man=no --recursive-errors=no {' '.join(units)}"
    )
    assert ".service" not in server.output
    server.write("/usr/local/bin/notify-send", '#!/bin/sh\necho "$@" >> /home/reader/told\n')
    server.run("chmod +x /usr/local/bin/notify-send; mkdir CallFS-family")
    server.run("echo laptop | tee CallFS-{alice,family}/here")
    for unit in units:
        server.run(f"{unit_setting(server, 'ExecStart', unit)} &")
    for directory in ("home/alice", "family"):
        server.wait_for(f"call {URL}/v1/files/{directory}/here")
    server.run(f"call -X DELETE {URL}/v1/keys/{home['id']}; echo late > CallFS-alice/here")
    assert server.run("wait $! || echo $?") == "4\n"
    assert unit_setting(server, "Restart") == "on-abnormal", "no exit status may cause a restart"
    assert server.read("told").startswith("-u critical CallFS /home/reader/CallFS-alice: the sync has stopped")
    server.run("kill $(jobs -p); wait")
