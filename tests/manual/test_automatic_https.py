"""The guide to automatic HTTPS, on ports 80 and 443 and as the service user."""

from tests.support.manual import block, shown
from tests.support.pebble import Pebble


def test_automatic_https(machine, tmp_path):
    with Pebble(tmp_path / "pebble", challenge_port=80, network=machine.network) as pebble:
        machine.write("/etc/callfs/pebble.crt", pebble.ca_file.read_text())
        machine.write("/etc/ssl/root.crt", pebble.root_file.read_text())
        machine.run("chmod 644 /etc/callfs/pebble.crt; export CURL_CA_BUNDLE=/etc/ssl/root.crt")
        ca = {"acme_directory_url": pebble.directory_url, "acme_ca_file": "/etc/callfs/pebble.crt"}
        machine.configure({"server": ca})
        machine.configure(block("https", "acme_domains"))
        commands = block("https", "curl https://files.example.org/health")
        restart, check = commands.splitlines()
        machine.run(restart)
        machine.wait_for(check)
        assert machine.output.startswith(shown("https", commands).strip())
        assert '"ok"' in machine.run("curl -fsSL http://files.example.org/health")
        for user in ("root", "callfs"):
            callfs = f"setpriv --reuid {user} --regid {user} --init-groups $(command -v callfs)"
            machine.run(f"cd /; {callfs} healthcheck; {callfs} user add new-{user} -c /etc/callfs/config.yaml")
            assert "is renewed automatically" in machine.run(f"{callfs} doctor")
