"""The guide to stateless nodes. Each server has its own machine, and moto provides the bucket."""

import itertools
import re
from contextlib import closing, contextmanager
from functools import partial

import pytest

from tests.manual.test_proxies import ProxyClient, nginx
from tests.manual.test_stores import BUCKET, start_s3
from tests.support.alongside import Alongside
from tests.support.machine import CONFIG
from tests.support.manual import block, shown
from tests.support.share import Share
from tests.support.waiting import eventually

NGINX_CONFIG = "/etc/nginx/conf.d/callfs.conf"
PAUSE_SECONDS = 0.4
KILL_POSTGRES = """
postmaster=$(head -n 1 /var/lib/postgresql/15/main/postmaster.pid)
kill -STOP $postmaster
kill -KILL $(pgrep -P $postmaster) $postmaster
"""


class Load:
    """
    Two clients that create, overwrite and read files through nginx, without retries.

    :ivar answers: all responses so far.
    :ivar allowed: the possible contents by path: the last acknowledged one, and any later one in doubt.
    """

    def __init__(self, balancer, certificate, key):
        self.answers = []
        self.allowed = {}
        self._network = balancer.network
        self._new_client = partial(ProxyClient, key, balancer.path(certificate))

    @contextmanager
    def _client(self):
        with self._network.entered(), closing(self._new_client()) as client:
            yield client

    def running(self):
        return Alongside(partial(self._work, name) for name in ("a", "b"))

    def _work(self, name, ending):
        with self._client() as client:
            for number in itertools.count():
                self._write_and_read(client, f"/{name}/{number // 2}", f"{name} {number}\n".encode() * 1000)
                if ending.wait(PAUSE_SECONDS):
                    return

    def _write_and_read(self, client, path, content):
        # A reload of nginx closes idle connections, which would race with their next request.
        headers = {"Connection": "close"}
        written = client.put(path, content, headers=headers)
        self.answers.append(written)
        if written.status in (200, 201):
            self.allowed[path] = [content]
            read = client.get(path, headers=headers)
            self.answers.append(read)
            assert read.status != 200 or read.body == content, path
        elif written.status == 504 and path in self.allowed:
            self.allowed[path].append(content)

    def errors(self):
        return [(each.status, each.body) for each in self.answers if each.status not in (200, 201)]

    def wait_for_successes(self, count=18):
        """Wait for a series of new successes, which nginx spreads over all nodes."""
        first = len(self.answers)

        def has_succeeded():
            return sum(each.status in (200, 201) for each in self.answers[first:][-count:]) == count

        eventually(has_succeeded, within_seconds=30, what=f"{count} successes in a row")

    def check_acknowledged_writes(self):
        with self._client() as client:
            for path, contents in self.allowed.items():
                assert client.content(path) in contents, path


def start_databases(new_machine):
    primary, standby = both = new_machine("10.0.0.21"), new_machine("10.0.0.22")
    for machine in both:
        machine.run(block("scale-out", "apt-get install postgresql"))
    primary.run(block("scale-out", "CREATE USER"))
    standby.run(block("scale-out", "pg_basebackup"))
    for machine in both:
        machine.run(block("scale-out", "ALTER SYSTEM SET"))
    check = block("scale-out", "sync_state")
    eventually(lambda: primary.run(check) == shown("scale-out", check), within_seconds=30, what="the standby")
    return both


def configure_nodes(new_machine, count):
    """Return machines from 10.0.0.1 on, which have the first one's configuration with their own ID and URL."""
    first, *others = machines = [new_machine(f"10.0.0.{number}").install() for number in range(1, count + 1)]
    first.configure(block("scale-out", "type: postgres"))
    for number, machine in enumerate(others, 2):
        machine.write(CONFIG, first.read(CONFIG))
        own = {"instance_id": f"node-{number}", "advertise_url": f"http://10.0.0.{number}:8443"}
        machine.configure({"instance_discovery": own})
    return machines


def start_nodes(machines):
    for machine in machines:
        machine.run(block("scale-out", "systemctl restart"))


def check_status(machine, names):
    """Check that ``callfs status`` exits with 0, and lists exactly these nodes."""
    output = machine.run(block("scale-out", "callfs status"))
    assert sorted(re.findall(r"^node-\d+", output, re.MULTILINE)) == names, output
    assert output.endswith("No action is needed.\n")


@pytest.mark.timeout(400)
def test_replacement_and_failover(new_machine):
    """Replacing all nodes causes no error, and losing the primary afterward costs no acknowledged write."""
    primary, standby = start_databases(new_machine)
    start_s3(new_machine("10.0.0.30"), "10.0.0.30")
    machines = configure_nodes(new_machine, 6)
    old, new = machines[:3], machines[3:]
    start_nodes(old)
    balancer = new_machine("10.0.0.10")
    load = Load(balancer, nginx(balancer, block("scale-out", "upstream")), old[0].key)
    check_status(old[0], ["node-1", "node-2", "node-3"])

    with load.running():
        load.wait_for_successes()
        start_nodes(new)
        balancer.run(f"sed -i '/server 10/ {{s/1:/4:/; s/2:/5:/; s/3:/6:/}}' {NGINX_CONFIG}")
        balancer.run(block("scale-out", "nginx -s reload"))
        for machine in old:
            machine.run(block("scale-out", "systemctl stop"))
        load.wait_for_successes()
        check_status(new[0], ["node-4", "node-5", "node-6"])
        assert not load.errors()

        primary.run(KILL_POSTGRES)
        eventually(load.errors, within_seconds=30, what="an error without a primary")
        standby.run(block("scale-out", "promote"))
        load.wait_for_successes()

    assert {status for status, _ in load.errors()} <= {503, 504}, load.errors()
    load.check_acknowledged_writes()
    check_status(new[1], ["node-4", "node-5", "node-6"])


@pytest.mark.timeout(300)
def test_restore_after_losing_the_database_and_the_bucket(new_machine):
    """A restricted member of a share has every file and version afterward, and can write again."""
    database, s3 = new_machine("10.0.0.21"), new_machine("10.0.0.30")
    create = block("scale-out", "CREATE USER")
    database.run(block("scale-out", "apt-get install postgresql") + create)
    url = start_s3(s3, "10.0.0.30")
    first, second = nodes = configure_nodes(new_machine, 2)
    start_nodes(nodes)
    share = Share(first.client())
    for machine in nodes:
        share.add_files(machine.client(share.key))
    first.run("install -d -o callfs /backup")

    backup = block("scale-out", "callfs backup")
    first.run(backup)
    check_status(second, ["node-1", "node-2"])

    for machine in nodes:
        machine.run(block("scale-out", "systemctl stop"))
    database.run(f"runuser -u postgres -- dropdb --force callfs\n{create.splitlines()[-1]}")
    s3.run(f"curl -fsS -X POST {url}/moto-api/reset; curl -fsS -X PUT {url}/{BUCKET}")
    first.run(block("scale-out", "callfs restore"))
    start_nodes(nodes)
    share.check(second.client(share.key))
    share.add_files(second.client(share.key))
    first.run(f"{backup}callfs fsck --deep")
    check_status(second, ["node-1", "node-2"])
