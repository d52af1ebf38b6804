"""A node is equally safe however it was started, and the minimal file keeps its documented behavior."""

import base64
import json
import os
import re
import shlex
import shutil
import ssl
import subprocess
import sys
import time
from contextlib import closing, suppress

import pytest
import yaml

from tests.support.containers import IMAGE
from tests.support.helm_chart import CHART
from tests.support.machine import CONFIG
from tests.support.minimal import MINIMAL_FILE, PRINTED_INTERNAL, PRINTED_KEY
from tests.support.namespaces import RoutedClient
from tests.support.sftp import Sftp
from tests.support.waiting import eventually

pytestmark = pytest.mark.timeout(300)

IN_BACKGROUND = "</dev/null >node.log 2>&1 &"
SFTP_PORT = 2022
WITHOUT_PACKAGE = f"export PATH=$VENV/bin:$PATH CALLFS_SFTP__LISTEN_ADDR=:{SFTP_PORT}"

SAFE = {
    "a new user reads the owner's file": False,
    "a new user lists the owner's directory": False,
    "a new user reads another user's home": False,
    "a new user writes outside the home": False,
    "a new user reads a share": True,
    "the status for a '..' segment": 400,
    "a member reads a file that was put with mode 0600": True,
    "a member reads a file that SFTP wrote and closed": True,
    "SFTP's chmod opens a private file": False,
    "the days in the trash": 7,
    "a deleted file is in the trash": True,
    "an overwritten file outside homes and shares has a version": True,
    "a full disk purges a person's history": False,
    "the upload limit": 5 << 40,
}

WRITABLE = re.compile(
    r"""
    auth\.(api_keys|api_key_users|admins|root_user|root_password|.*_secret)
    | .*(_path|_file|_dir|_addr|_url) | server\.protocol | raft\.(bootstrap|node_id)
    | instance_discovery\.instance_id | (metadata_store|dlm)\.type
    """,
    re.VERBOSE,
)
"""The secrets, paths and addresses, and what makes a node a member of a cluster."""


class Node:
    """
    A node that is starting on a machine.

    :param file: its configuration file.
    :param choices: the other settings that its way of starting may write.
    """

    def __init__(self, machine, file, url="http://127.0.0.1:8443", ca_file=None, key=None, choices=()):
        self.machine, self.url, self.ca_file, self.choices = machine, url, ca_file, set(choices)
        trust = f"export {{SSL_CERT_FILE,CURL_CA_BUNDLE}}={ca_file}; " if ca_file else ""
        machine.wait_for(f"{trust}curl -fsS {url}/health/ready || {{ cat node.log; false; }}", 60)
        self.settings = yaml.safe_load(machine.read(file))
        self.owner = self.client(key or self.settings["auth"]["api_key_users"]["admin"])

    def client(self, key):
        tls = None
        if self.ca_file:
            tls = ssl.create_default_context(cadata=self.machine.read(self.ca_file))
            tls.check_hostname = False  # only the machine resolves the name
        return RoutedClient(self.machine.network, ("127.0.0.1", int(self.url.rpartition(":")[2])), key, tls=tls)

    def sftp(self, user, key):
        with self.machine.network.entered():
            return closing(Sftp.connect(("127.0.0.1", SFTP_PORT), user, key))


def minimal_file(machine):
    machine.write("config.yaml", MINIMAL_FILE)
    machine.run(f"{WITHOUT_PACKAGE}; callfs server {IN_BACKGROUND}")
    return Node(machine, "config.yaml", key=PRINTED_INTERNAL)  # it has no other administrator


def config_init(machine):
    machine.run(f"{WITHOUT_PACKAGE}; callfs config init; callfs server {IN_BACKGROUND}")
    return Node(machine, "config.yaml")


def serve(machine):
    machine.run(f"{WITHOUT_PACKAGE}; callfs serve files {IN_BACKGROUND}")
    return Node(machine, "files/config.yaml")


def cluster_init(machine):
    machine.run(f"{WITHOUT_PACKAGE}; callfs cluster init --directory node --address 127.0.0.1:8443 {IN_BACKGROUND}")
    return Node(machine, "node/config.yaml", "https://127.0.0.1:8443", "node/cluster-ca.crt")


def package(machine):
    machine.install().configure({"sftp": {"listen_addr": f":{SFTP_PORT}"}})
    machine.run("systemctl start callfs")
    return Node(machine, CONFIG)


def set_up(machine):
    machine.install().run(
        "echo correct horse battery | callfs setup --yes --host files.example.org --port 8443 "
        "--certificate self-signed --password-file - --no-backup --sftp"
    )
    url, ca_file = "https://files.example.org:8443", "/etc/callfs/self-signed.crt"
    return Node(machine, CONFIG, url, ca_file)


def export(variables):
    return "export " + shlex.join(f"{name}={value}" for name, value in variables if name.startswith("CALLFS_"))


def image(machine):
    machine.run(f"{WITHOUT_PACKAGE}; {export(IMAGE.environment.items())}; mkdir -p {IMAGE.workdir}")
    machine.run(f"$SOURCE/etc/container/entrypoint server {IN_BACKGROUND}")
    return Node(machine, f"{IMAGE.workdir}/config.yaml")


def chart(machine):
    helm = shutil.which("helm", path=os.pathsep.join([f"{sys.prefix}/kubernetes/bin", *os.get_exec_path()]))
    assert helm, f"helm is missing: run 'etc/dev/require-kubernetes {sys.prefix}'"
    command = [helm, "template", "callfs", CHART, "--set", "sftp.enabled=true"]
    rendered = subprocess.check_output(command, env={"HOME": str(machine.path("."))}, text=True)
    objects = {each["kind"]: each for each in yaml.safe_load_all(rendered)}
    files = {name: base64.b64decode(value).decode() for name, value in objects["Secret"]["data"].items()}
    for name, text in (files | objects["ConfigMap"]["data"]).items():
        machine.write(f"/etc/callfs/{name}", text)
    (container,) = objects["Deployment"]["spec"]["template"]["spec"]["containers"]
    machine.run(f"{export((each['name'], each['value']) for each in container['env'])}; mkdir -p /var/lib/callfs")
    machine.run(f"{WITHOUT_PACKAGE}; callfs {shlex.join(container['args'])} {IN_BACKGROUND}")
    choices = ["server.trusted_proxies", "server.shutdown_timeout", "s3.buckets"]  # each has a value in the chart
    return Node(machine, CONFIG, key=files["root-password"], choices=choices)


def call(client, method, target, body):
    answer = client.request(method, target, json.dumps(body).encode(), {"Content-Type": "application/json"})
    assert answer.status < 300, answer.body
    return answer.json()


def safety_properties(node):
    owner = node.owner
    owner.stored("/docs/tax.pdf")
    assert owner.put("/docs/tax.pdf", b"corrected").status < 300
    keys = {name: call(owner, "POST", "/v1/users", {"user": name})["key"] for name in ("ann", "bob")}
    ann, bob = map(node.client, keys.values())
    assert owner.patch(owner.made("/team"), mode="0700").status == 200
    call(owner, "PATCH", "/v1/grants/team", {"grants": {"user:ann": "write", "user:bob": "write"}})
    for path in ("/home/ann/notes", "/team/plan", "/team/private", "/team/deleted"):
        ann.stored(path)
    assert ann.patch("/team/private", mode="0600").status == 200
    assert ann.delete("/team/deleted").status == 204
    history = ann.request("GET", "/v1/history/team?recursive=true&kind=deleted")

    node.machine.run("echo text > closed; chmod 600 closed")
    node.machine.run(f"CALLFS_CLIENT_URL={node.url} CALLFS_CLIENT_KEY={keys['ann']} callfs put closed /team/put")
    with node.sftp("ann", keys["ann"]) as sftp:
        sftp.write_file("/team/copied", b"text")
        sftp.chmod("/team/copied", 0o600)
        with suppress(OSError):
            sftp.chmod("/team/private", 0o644)

    return {
        "a new user reads the owner's file": bob.get("/docs/tax.pdf").status == 200,
        "a new user lists the owner's directory": bob.directory("/docs").status == 200,
        "a new user reads another user's home": bob.get("/home/ann/notes").status == 200,
        "a new user writes outside the home": bob.put("/new").status < 300,
        "a new user reads a share": bob.get("/team/plan").status == 200,
        "the status for a '..' segment": bob.request("GET", "/v1/files/home/bob/..%2F..%2Fteam/plan").status,
        "a member reads a file that was put with mode 0600": bob.get("/team/put").status == 200,
        "a member reads a file that SFTP wrote and closed": bob.get("/team/copied").status == 200,
        "SFTP's chmod opens a private file": bob.get("/team/private").status == 200,
        "the days in the trash": owner.request("GET", "/v1/policy/").json()["history"]["keep"] / 86400,
        "a deleted file is in the trash": b"/team/deleted" in history.body,
        "an overwritten file outside homes and shares has a version": (
            b'"overwritten"' in owner.request("GET", "/v1/history/docs/tax.pdf").body
        ),
        "a full disk purges a person's history": owner.request("GET", "/v1/policy/").json()["history"]["purgeable"],
        "the upload limit": int(bob.request("OPTIONS", "/v1/uploads")["Tus-Max-Size"]),
    }


@pytest.mark.parametrize(
    "start",
    [
        *(minimal_file, config_init, serve, cluster_init, package, set_up, image),
        pytest.param(chart, marks=[pytest.mark.full, pytest.mark.tools]),
    ],
)
def test_every_way_to_start_is_equally_safe(new_machine, start):
    node = start(new_machine())
    assert safety_properties(node) == SAFE
    written = {f"{section}.{name}" for section, values in node.settings.items() for name in values}
    assert {key for key in written if not WRITABLE.fullmatch(key)} == node.choices


def test_the_minimal_file_keeps_its_behavior(new_machine):
    second_key, internal_secret = "the-key-of-a-second-user", "an-internal-secret-of-our-own"
    machine, other = new_machine("10.0.0.1"), new_machine("10.0.0.2")
    machine.run(f"export CALLFS_AUTH__API_KEYS={PRINTED_KEY},{second_key}")
    node = minimal_file(machine)
    first, second, visitor = map(node.client, (PRINTED_KEY, second_key, None))

    # The users share the root.
    first.stored(first.made("/docs") + "/a", b"first")
    second.stored("/b", b"second")
    assert (second.content("/docs/a"), first.content("/b")) == (b"first", b"second")
    assert first.names("/") == second.names("/") == ["b", "docs"]
    assert [first.head(path)["X-CallFS-Mode"] for path in ("/b", "/docs")] == ["0644", "0755"]
    assert [first.request("GET", f"/v1/files{path}").body for path in ("/docs/./a", "//docs//a")] == [b"first"] * 2

    def link(path, seconds=600):
        return "/download/" + first.link(path, seconds).json()["token"]

    used, expired, of_deleted = link("/b"), link("/b", 1), link("/docs/a")
    expires_by = time.time() + 1
    assert [visitor.request("GET", used).status for _ in range(2)] == [200, 410]
    eventually(lambda: time.time() > expires_by, what="the expiry")  # polling would exceed the rate limit
    assert visitor.request("GET", expired).status == 410

    assert first.delete("/docs/a").status == 204
    assert (first.get("/docs/a").status, visitor.request("GET", of_deleted).status) == (404, 404)
    assert (first.names("/docs"), first.names("/")) == ([], ["b", "docs"])
    assert first.post("/docs/a", b"again").status == 201
    assert (first.content("/docs/a"), visitor.request("GET", of_deleted).status) == (b"again", 404)

    def status_from_elsewhere(key):
        return RoutedClient(other.network, ("10.0.0.1", 8443), key).get("/b").status

    assert [status_from_elsewhere(key) for key in (second_key, PRINTED_KEY, PRINTED_INTERNAL)] == [200, 401, 401]
    machine.write("config.yaml", MINIMAL_FILE.replace(PRINTED_INTERNAL, internal_secret))
    machine.run(f"kill $!; wait $! || true; callfs server {IN_BACKGROUND}")
    machine.wait_ready()
    assert status_from_elsewhere(internal_secret) == 200
