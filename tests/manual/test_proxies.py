"""nginx, Caddy and Traefik in front of a node."""

import hashlib
import json
import os
import re
import shutil
import sys
import time
from pathlib import Path

import pytest

from tests.support import tus
from tests.support.http import Client, Trust
from tests.support.manual import block
from tests.support.waiting import eventually
from tests.support.websocket import WebSocket, websocket_target

HOST = "files.example.org"
CONTENT = b"0123456789abcdef" * 200_000
"""More than nginx accepts by default."""


class ProxyClient(Client):
    """A client that connects to a loopback address, but asks for :data:`HOST`."""

    def __init__(self, key, certificate):
        super().__init__(("127.0.0.1", 443), key)
        self._trust = Trust(str(certificate))

    def connect(self, **options):
        wire = super().connect(**options)
        wire.socket = self._trust.wrap_socket(wire.socket, server_hostname=HOST)
        wire.address = (HOST, 443)
        return wire


def nginx(machine, upstream=None, printed=None):
    """Start nginx, optionally with another ``upstream`` block, and return the certificate to trust."""
    configuration = printed or block("https", "proxy_pass")
    if upstream:
        configuration = upstream + configuration.partition("}\n")[2]
    machine.trust_new_certificate(f"/etc/ssl/{HOST}", HOST)
    machine.write("/etc/nginx/conf.d/callfs.conf", configuration)
    machine.run("nginx")
    return f"/etc/ssl/{HOST}.crt"


def caddy(machine, printed=None):
    """Start Caddy with its own CA instead of a public one, and return the certificate to trust."""
    machine.write(
        "Caddyfile", "{\n local_certs\n skip_install_trust\n}\n" + (printed or block("https", "reverse_proxy"))
    )
    certificate = "/home/reader/.local/share/caddy/pki/authorities/local/root.crt"
    machine.run(f"export CURL_CA_BUNDLE={certificate}; caddy run &")
    return certificate


def traefik(machine):
    """Start Traefik, and return the certificate to trust."""
    program = Path(os.environ.get("CALLFS_TEST_TRAEFIK") or Path(sys.prefix, "traefik/bin/traefik"))
    assert program.exists(), f"Traefik is missing: install it with 'etc/dev/require-traefik {sys.prefix}'"
    shutil.copy(program, machine.path("/usr/local/bin/traefik"))
    machine.trust_new_certificate(f"/etc/ssl/{HOST}", HOST)
    machine.run("mkdir -p /etc/traefik")
    machine.write(
        "/etc/traefik/traefik.yml", block("proxies", "entryPoints") + "global: {checkNewVersion: false}\n"
    )
    machine.write("/etc/traefik/callfs.yml", block("proxies", "routers"))
    machine.run("traefik &")
    return f"/etc/ssl/{HOST}.crt"


def set_up(machine, proxy):
    """Run the setup, and return the block that it prints for a proxy."""
    command = block("home-server", "--behind-proxy").strip()
    options = f"--yes --host {HOST} --no-backup --s3 --password-file -"
    output = machine.run(f"echo correct horse | {command} {options}")
    assert "Warning" not in machine.output
    assert machine.run("callfs setup --dry-run; callfs whoami").startswith("Nothing to change.")
    assert set(re.findall(r"(\S+):\d+ ", machine.run("ss -Hltn"))) == {"127.0.0.1"}
    return re.search(rf"For {proxy.__name__}, .*?\n\n(.*?\n)\n", output, re.DOTALL | re.IGNORECASE)[1]


@pytest.mark.parametrize(
    ("proxy", "source"),
    [
        (nginx, "setup"),
        (caddy, "setup"),
        *(pytest.param(proxy, "manual", marks=pytest.mark.full) for proxy in (nginx, caddy, traefik)),
    ],
)
def test_proxy(machine, proxy, source):
    """Every protocol works through the proxy, and a client cannot choose the address that the node sees."""
    if source == "setup":
        certificate = proxy(machine, printed=set_up(machine, proxy))
    else:
        machine.configure(block("https", "trusted_proxies"))
        machine.run("systemctl start callfs")
        certificate = proxy(machine)
    machine.wait_for(f"curl -fsS https://{HOST}/health")
    if source == "setup":
        check_s3(machine)
    client = ProxyClient(machine.key, machine.path(certificate))
    with machine.network.entered():
        check_large_file(machine, client)
        check_webdav(client)
        check_interrupted_upload(machine, client)
        check_forged_address(machine)
        if source == "manual":
            check_own_client(machine, certificate)
        if proxy is traefik:
            check_slow_upload(client)
        if proxy is nginx:
            url = tus.begun(client, 1, path="/later")
            machine.run("systemctl stop callfs")
            assert tus.look(client, url).status == 423
            assert client.request("HEAD", "/t/a.b.c/v1/uploads/1").status == 423
    client.close()


def check_s3(machine):
    machine.run("export $(callfs key create --s3)")
    signed = "--aws-sigv4 aws:amz:us-east-1:s3 -u $AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY"
    command = f"curl -fsS {signed} -H 'x-amz-content-sha256: {hashlib.sha256().hexdigest()}' https://{HOST}:9443/"
    assert "ListAllMyBucketsResult" in machine.run(command)


def check_large_file(machine, client):
    machine.path("large").write_bytes(CONTENT)
    machine.run(f"call --http2 -T large https://{HOST}/v1/files/large")
    assert client.content("/large") == CONTENT
    with WebSocket(client, websocket_target("/large", "mode=download")) as connection:
        frames, code = connection.receive_all()
    assert (b"".join(frame.payload for frame in frames), code) == (CONTENT, 1000)


def check_own_client(machine, certificate):
    """The file needs two chunks, and its name has characters that a proxy could refuse."""
    login = f"CALLFS_CLIENT_URL=https://{HOST} CALLFS_CLIENT_KEY={machine.key} CALLFS_CLIENT_CA_FILE={certificate}"
    machine.run("mkdir tree; head -c 101M /dev/urandom > 'tree/a #?;%.bin'")
    machine.run(f"{login} callfs put tree /tree && {login} callfs get /tree back && diff -r tree back")


def check_slow_upload(client):
    """The body takes longer than Traefik's default limit."""
    with client.connect() as wire:
        wire.send_request("PUT", "/v1/files/slow", {**client.authorization(), "Content-Length": str(65 * 20_000)})
        for _ in range(65):
            wire.send(bytes(20_000))
            time.sleep(1)
        eventually(lambda: client.request("HEAD", "/v1/files/slow").status == 200, what="the slow upload")


def check_webdav(client):
    assert client.request("MKCOL", "/dav/a%20b/").status == 201
    assert client.request("PUT", "/dav/a%20b/100%25", CONTENT).status == 201
    for method, source, target in (("MOVE", "100%25", "%C3%A9"), ("COPY", "%C3%A9", "copy")):
        headers = {"Destination": f"https://{HOST}/dav/a%20b/{target}"}
        assert client.request(method, f"/dav/a%20b/{source}", None, headers).status == 201
    assert client.request("PROPFIND", "/dav/a%20b/", None, {"Depth": "1"}).status == 207
    assert sorted(client.names("/a b")) == ["copy", "é"]


def check_interrupted_upload(machine, client):
    url = tus.begun(client, len(CONTENT), path="/resumed").removeprefix(f"https://{HOST}")
    headers = {**client.authorization(), **tus.VERSION, **tus.BYTES, "Upload-Offset": "0"}
    sent = CONTENT[:2_000_000]

    def stored_bytes():
        return sum(path.stat().st_size for path in machine.path("/var/lib/callfs").rglob("*") if path.is_file())

    before = stored_bytes()
    with client.connect() as wire:
        wire.send_request("PATCH", url, {**headers, "Transfer-Encoding": "chunked"})
        wire.send(b"%x\r\n%s\r\n" % (len(sent), sent))
        eventually(lambda: stored_bytes() - before > len(sent) // 2, what="the start of the body on the node")
    offset = tus.offset_of(client, url)
    assert len(sent) // 4 < offset <= len(sent)
    assert tus.add(client, url, offset, CONTENT[offset:]).status == 204
    assert client.content("/resumed") == CONTENT


def check_forged_address(machine):
    """A client on the proxy's own, trusted address cannot forge one either."""
    for address in ("127.0.0.2", "127.0.0.1"):
        forged = "-H 'X-Forwarded-For: 192.0.2.7' -H 'X-Real-IP: 192.0.2.7' -H 'Forwarded: for=192.0.2.7'"
        machine.run(f"call --interface {address} {forged} -T /dev/null https://{HOST}/v1/files/from-{address}")
        machine.wait_for(f"grep from-{address} /var/log/callfs.log")
        assert json.loads(machine.output)["client_address"] == address
