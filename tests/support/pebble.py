"""
Pebble, the ACME test CA of Let's Encrypt, from Debian's package.

It listens only on loopback, and resolves names only through its own DNS server, where every name is 127.0.0.1.
"""

import json
import os
import shutil
import ssl
import subprocess
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer

from callfs.cli.tls import self_signed_pair
from tests.support.forking import die_with_parent
from tests.support.http import Client, Trust
from tests.support.namespaces import RoutedClient
from tests.support.ports import free_port
from tests.support.waiting import eventually

DOMAIN = "files.example.org"
HOST = "127.0.0.1"
RATE_LIMITED = b'{"type": "urn:ietf:params:acme:error:rateLimited", "detail": "too many certificates"}'


class Pebble:
    """
    One CA. Like the real ones, it rejects some nonces. Each start creates a new root and forgets all accounts.

    :param folder: a directory for its files, which the daemon's user must be able to read.
    :param lifetime_seconds: the lifetime of the certificates. A change takes effect at the next start.
    :param challenge_port: the port to which it sends challenges, in place of 80.
    :param network: a :class:`tests.support.namespaces.Namespace` to run in.
    :ivar ca_file: the certificate of its own HTTPS, for ``server.acme_ca_file``.
    :ivar root_file: the root of the certificates that it issues.
    """

    def __init__(self, folder, lifetime_seconds=90 * 86400, challenge_port=None, network=None):
        for program in ("pebble", "pebble-challtestsrv"):
            assert shutil.which(program), f"{program} is missing: apt-get install pebble"
        folder.mkdir(exist_ok=True)
        self.folder = folder
        self.lifetime_seconds = lifetime_seconds
        self.challenge_port = challenge_port or free_port()
        self.port, self._management_port, self._dns_port, self._dns_management_port = (
            free_port() for _ in range(4)
        )
        self.directory_url = f"https://{HOST}:{self.port}/dir"
        self.ca_file, self.root_file = folder / "pebble.crt", folder / "root.crt"
        self._network = network
        self._processes = []
        certificate, key = self_signed_pair([HOST], 30)
        self.ca_file.write_text(certificate)
        (folder / "pebble.key").write_text(key)

    def __enter__(self):
        try:
            return self.start()
        except BaseException:
            self.stop()
            raise

    def __exit__(self, *_):
        self.stop()

    def settings(self, *domains):
        """Return the keys of the ``server`` section that make a node use this CA."""
        return {
            "acme_domains": list(domains or [DOMAIN]),
            "acme_directory_url": self.directory_url,
            "acme_ca_file": str(self.ca_file),
            "acme_listen_addr": f"{HOST}:{self.challenge_port}",
        }

    def start(self):
        """Start the CA and its DNS server, and wait until they respond."""
        settings = {
            "listenAddress": f"{HOST}:{self.port}",
            "managementListenAddress": f"{HOST}:{self._management_port}",
            "certificate": str(self.ca_file),
            "privateKey": str(self.folder / "pebble.key"),
            "httpPort": self.challenge_port,
            "tlsPort": free_port(),
            "certificateValidityPeriod": self.lifetime_seconds,
        }
        (self.folder / "pebble.json").write_text(json.dumps({"pebble": settings}))
        dns = f"{HOST}:{self._dns_port}"
        self._launch(
            "pebble-challtestsrv",
            *(f"-dns01={dns}", f"-management={HOST}:{self._dns_management_port}", f"-defaultIPv4={HOST}"),
            *("-defaultIPv6=", "-http01=", "-https01=", "-tlsalpn01="),
        )
        self._launch("pebble", f"-config={self.folder / 'pebble.json'}", f"-dnsserver={dns}")
        eventually(lambda: self._request(self._dns_management_port, None, "GET", "/"), what="Pebble's DNS server")
        trust = Trust(str(self.ca_file))
        eventually(lambda: self._request(self.port, trust, "GET", "/dir"), within_seconds=60, what="Pebble")
        root = eventually(lambda: self._request(self._management_port, trust, "GET", "/roots/0"), what="its root")
        self.root_file.write_bytes(root.body)
        return self

    def _launch(self, *command):
        environment = {
            "PATH": os.environ["PATH"],
            "PEBBLE_VA_NOSLEEP": "1",
            "PEBBLE_WFE_NONCEREJECT": "15",
            "PEBBLE_AUTHZREUSE": "50",
        }
        wrapper = () if self._network is None else self._network.wrapper
        with (self.folder / "log").open("ab") as log:
            self._processes.append(
                subprocess.Popen(
                    [*wrapper, *command], stdout=log, stderr=log, env=environment, preexec_fn=die_with_parent
                )
            )

    def _request(self, port, tls, method, target, **options):
        assert all(each.poll() is None for each in self._processes), self.log()
        if self._network is None:
            client = Client((HOST, port), None, tls=tls)
        else:
            client = RoutedClient(self._network, (HOST, port), None, tls=tls)
        try:
            return client.request(method, target, **options)
        except OSError, EOFError:
            return None
        finally:
            client.close()

    def set_resolves(self, name, resolves):
        """Make the DNS server fail or answer for a name."""
        target, body = "/clear-servfail" if resolves else "/set-servfail", json.dumps({"host": name}).encode()
        assert self._request(self._dns_management_port, None, "POST", target, body=body).status == 200

    def trust(self):
        """Return a client's TLS context that trusts only the current root."""
        return ssl.create_default_context(cafile=self.root_file)

    def log(self):
        """Return the output of all its runs."""
        return (self.folder / "log").read_text(errors="replace")

    def orders(self):
        """Return the number of orders that it has accepted."""
        return self.log().count("Added order ")

    def stop(self):
        """Kill the CA and its DNS server."""
        while self._processes:
            process = self._processes.pop()
            process.kill()
            process.wait()


@contextmanager
def refusing_ca(pebble, status, body, headers):
    """Answer in place of a stopped Pebble, which has no rate limits and no maintenance page."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(status)
            for name, value in {"Content-Length": len(body), **headers}.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(body)

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pebble.ca_file, pebble.folder / "pebble.key")
    with HTTPServer((HOST, pebble.port), Handler) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()
