"""The manual's sections on ``callfs cluster init`` and ``join``."""

import json
import re
import textwrap

import pytest
import yaml

from tests.support.machine import CONFIG
from tests.support.manual import block, shown
from tests.support.waiting import eventually

pytestmark = pytest.mark.timeout(400)

_CAPTURE = """
import socket
frames = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3))
frames.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 24)
frames.bind(("eth0", 0))
with open("capture", "wb", buffering=0) as file:
    while True:
        file.write(frames.recv(1 << 17))
"""


def start_on_one_machine(machine):
    """Start three nodes as the manual does, make the machine trust them, and define ``KEY`` and ``BASE``."""
    machine.run("PATH=$VENV/bin:$PATH; export CALLFS_SERVER__WORKERS=1")
    machine.run(block("create", "--directory node-1"))
    machine.run("export {SSL_CERT_FILE,CURL_CA_BUNDLE}=$PWD/node-1/cluster-ca.crt")
    machine.wait_for("for n in 1 2 3; do curl -fsS https://127.0.0.$n:8443/health/ready; done", 60)
    machine.use_key(yaml.safe_load(machine.read("node-1/config.yaml"))["auth"]["api_key_users"]["admin"])
    machine.run("BASE=https://127.0.0.1:8443")


def with_package(new_machine, address):
    """Return a machine on which systemd appears to run, with the package installed and the service stopped."""
    machine = new_machine(address).install()
    machine.run("mkdir -p /run/systemd/system")
    return machine


def printed(output, word):
    """Return the printed command that contains a word."""
    return re.search(rf"^    (.*{word}.*)$", output, re.MULTILINE)[1]


def verdict(machine, key):
    """Return the verdict that the admin console shows on a node."""
    call = f"curl -fsS --cacert /etc/callfs/cluster-ca.crt -H 'Authorization: Bearer {key}'"
    return json.loads(machine.run(f"{call} https://localhost:8443/v1/status"))["verdict"]


def test_three_commands(new_machine):
    """The cluster survives the loss of its first node, and nothing crosses the network in plain text."""
    first, second, third = machines = [with_package(new_machine, f"10.0.0.{number}") for number in (1, 2, 3)]
    for machine in (first, second):
        machine.write("capture.py", _CAPTURE)
        machine.run("systemctl start --no-block callfs; $VENV/bin/python capture.py &")
    for machine in (first, second):
        machine.wait_ready()
    first.configure({"limits": {"max_link_expiry": "2h"}})

    output = first.run(block("create", "callfs cluster init\n"))
    assert first.key in output
    join = printed(output, "cluster join")
    assert "has 2 voters" in second.run(join)
    output = third.run(join)
    assert "has 3 voters" in output
    settings = [yaml.safe_load(machine.read(CONFIG)) for machine in machines]
    for each in settings:
        assert (each["auth"], each["limits"]) == (settings[0]["auth"], {"max_link_expiry": "2h"})
    assert second.key in second.read(f"{CONFIG}.single-node")
    assert set(third.run("stat -c '%U:%G %a' /etc/callfs/*").splitlines()) == {"root:callfs 640"}
    assert third.run("find /var/lib/callfs ! -user callfs") == ""

    store = block("create", "callfs login")
    assert third.run(store, typed=first.key).endswith(shown("create", store).partition("\n\n")[2])
    eventually(lambda: verdict(third, first.key) == "safe", within_seconds=30, what="the verdict safe")
    first.run(block("create", "systemctl stop", section="Test the loss of a node"))
    third.run(block("create", "cmp sample"))
    assert verdict(third, first.key) == "at_risk"
    first.run("systemctl start callfs; callfs redundancy status --wait 50")
    first.run(f"callfs cluster transfer-leader {settings[0]['instance_discovery']['instance_id']}")

    user_key = second.run("callfs user add alice --unrestricted").strip()
    third.run(printed(output, "login"), typed=user_key)
    first.run(f"callfs login --ca-file /etc/callfs/cluster-ca.crt https://10.0.0.1:8443 <<< {first.key}")
    first.run("yes private-content | head -c 300000 > file || true; callfs put file /private-name")
    third.run("callfs doctor; callfs backup --cluster /backup")
    first.run("kill -9 $(systemctl show --property=MainPID callfs | sed -n s/^MainPID=//p)")
    first.run("echo control > /dev/udp/10.0.0.2/9")
    third.run("callfs get /private-name file")
    assert third.read("file") == first.read("file")

    traffic = b"".join(machine.path("capture").read_bytes() for machine in (first, second))
    assert b"control" in traffic
    assert len(traffic) > 300000
    auth, token = settings[0]["auth"], join.split()[0].rpartition(".")[2]
    secrets = [value for name, value in auth.items() if name.endswith("secret")]
    secrets += [first.key, user_key, token, first.read("/etc/callfs/cluster-ca.key").splitlines()[1]]
    assert not [text for text in (*secrets, "private-content", "private-name", "alice") if text.encode() in traffic]
    logs = "".join(machine.read("/var/log/callfs.log") for machine in machines)
    assert "join_token_used" in logs
    assert not [text for text in secrets if text in logs]


@pytest.mark.full
def test_replacing_a_node(new_machine):
    first, second, third = [with_package(new_machine, f"10.0.0.{number}") for number in (1, 2, 3)]
    join = printed(first.run("callfs cluster init --node-id node-3"), "cluster join")
    for machine in (second, third):
        machine.run(join)
    call = f"curl -fsS --cacert /etc/callfs/cluster-ca.crt -H 'Authorization: Bearer {first.key}'"
    first.run(f"seq 100000 > file; {call} -T file https://localhost:8443/v1/files/file")
    first.run("systemctl stop callfs")

    new = with_package(new_machine, "10.0.0.4")
    join = printed(second.run(block("operate", "cluster token")), "cluster join")
    assert new.attempt(f"{join} --node-id node-3")
    assert "pass --replace" in new.output
    assert "has 3 voters" in new.run(f"{join} {block('operate', 'node-3 --replace')}")
    new.wait_for("callfs redundancy status", 60)

    # The node loses its disk again, but keeps its configuration.
    new.run("systemctl stop callfs; rm -r /var/lib/callfs/*; systemctl start --no-block callfs")
    assert new.attempt("callfs cluster join https://10.0.0.3:8443")
    assert "pass --replace" in new.output
    assert "has 3 voters" in new.run("callfs cluster join https://10.0.0.3:8443 --replace")
    new.wait_for("callfs redundancy status", 60)

    new.run(block("operate", "cluster renew"))
    new.wait_for(f"{call} -o file https://files.example.org:8443/v1/files/file")
    assert new.read("file") == first.read("file")
    new.run("callfs cluster status")


@pytest.mark.full
def test_converting_a_node(new_machine):
    first, second = [with_package(new_machine, f"10.0.0.{number}") for number in (1, 2)]
    first.run("systemctl start callfs; seq 100000 > file; call -T file $BASE/v1/files/file")
    user_key = first.run("callfs user add alice --unrestricted").strip()
    assert first.attempt("callfs cluster init")
    assert "holds data" in first.output
    first.run("call $BASE/v1/files/file")

    second.run(printed(first.run(block("create", "callfs-backup")), "cluster join"))
    second.run("callfs login --ca-file /etc/callfs/cluster-ca.crt https://10.0.0.2:8443", typed=user_key)
    second.run("callfs get /file file")
    assert second.read("file") == first.read("file")


@pytest.mark.full
def test_root_without_systemd(new_machine):
    """The node runs in the foreground as the service's user."""
    machine = new_machine("10.0.0.1").install()
    machine.run("callfs cluster init > output 2>&1 &")
    machine.wait_for("grep 'is ready. The cluster' output")
    assert machine.run("stat -c %U /proc/$!/task; find /var/lib/callfs ! -user callfs") == "callfs\n"


@pytest.mark.full
def test_root_with_another_data_directory(new_machine):
    machine = with_package(new_machine, "10.0.0.1")
    machine.run("systemctl start callfs")
    init = "callfs cluster init --data /srv/files"
    assert machine.attempt(init)
    install, drop_in = printed(machine.output, "install"), machine.output.rpartition("again:")[2]
    machine.run(f"call $BASE/health/ready; {install}")
    assert machine.attempt(init)
    machine.write("/etc/systemd/system/callfs.service.d/override.conf", textwrap.dedent(drop_in))
    machine.run("chown root /srv/files")
    assert machine.attempt(init)
    assert "cannot write to /srv/files" in machine.output

    machine.run(f"{install}; chmod 500 /srv/files")
    assert machine.attempt(init)
    assert "The service has been stopped" in machine.output
    assert "is ready" in machine.run(f"{install}; {init}")
    assert "stopped" not in machine.output
