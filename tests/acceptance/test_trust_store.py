"""Outgoing connections trust the same CAs, whichever library makes them."""

import os
import ssl
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace
from urllib.request import urlopen

import pytest
import requests
from click.testing import CliRunner

from callfs.cli import main
from callfs.cli.connect import _tls_context
from callfs.client.daemon import DaemonClient, DaemonFailure
from callfs.config.schema import BackendConfig, Config, ServerConfig
from callfs.daemon.tls.acme_order import _Trust
from callfs.runtime import tls_client
from callfs.runtime.trust_store import bundle_file
from tests.support.manual import ROOT
from tests.support.receivers import HttpReceiver, MailReceiver, new_certificate

pytestmark = pytest.mark.tools

_CLIENTS = """
import socket, sys
from OpenSSL import SSL
from twisted.internet.ssl import CertificateOptions
from callfs.cli.importing.bucket import BucketSource
from callfs.config.schema import BackendConfig
from callfs.config.secret import Secret
from callfs.jobs.notifications import delivery, messages
from callfs.runtime.tls_trust import SystemTrust

http, mail = sys.argv[1:]
urls = [f"jsons://{http}", f"mailtos://{mail}?from=a@example.org&to=b@example.org&mode=ssl"]
message = messages.trial_message("http://host")
for error in delivery.deliver([(Secret(url), message) for url in urls], Secret(f"https://{http}")):
    print(error or "trusted")

def bucket():
    BucketSource("s3://bucket", BackendConfig(), None)._client.get_object(Bucket="bucket", Key="key")

def twisted():
    context = CertificateOptions(trustRoot=SystemTrust()).getContext()
    connection = SSL.Connection(context, socket.create_connection(tuple(http.split(":"))))
    connection.set_connect_state()
    connection.do_handshake()

for attempt in (bucket, twisted):
    try:
        attempt()
        print("trusted")
    except Exception as error:
        print(error)
"""


def plain_ca(path):
    """Write a CA without a key usage, as most guides make it, and return the context of a server that it signed."""
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc"
    for options in (
        f"-subj /CN=ca -keyout ca.key -out {path.name}",
        f"-subj /CN=server -keyout server.key -out server.crt -CA {path.name} -CAkey ca.key "
        "-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE",
    ):
        subprocess.run(f"{request} {options}".split(), cwd=path.parent, check=True, capture_output=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(path.with_name("server.crt"), path.with_name("server.key"))
    return context


@pytest.fixture
def private_server(tmp_path, monkeypatch):
    """The URL of a server whose CA is in ``ca.pem``, for a Python without any CA."""
    monkeypatch.setenv("SSL_CERT_FILE", "")  # OpenSSL then skips its built-in path
    monkeypatch.setenv("SSL_CERT_DIR", str(tmp_path))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.delenv("CALLFS_CLIENT_URL", raising=False)
    monkeypatch.setattr(tls_client, "_SYSTEM_FILES", (str(tmp_path / "missing.pem"), str(tmp_path / "system.pem")))
    with HttpReceiver(plain_ca(tmp_path / "ca.pem")) as server:
        yield f"https://{server.address}"


def rejection(url, *options):
    """Return what a login says about the certificate, if anything."""
    said = CliRunner().invoke(main, ["login", *map(str, options), url], input="key").stderr
    assert said
    return said if "cannot connect" in said else None


def test_a_plain_ca_is_accepted_however_it_is_named(private_server, tmp_path, monkeypatch):
    ca = tmp_path / "ca.pem"
    assert rejection(private_server, "--ca-file", ca) is None
    config = Config(backend=BackendConfig(internal_proxy_ca_file=ca))
    with urlopen(private_server, context=_tls_context(config, private_server, False, False)) as response:
        assert response.status == 200
    with requests.Session() as session:
        session.mount("https://", _Trust(ServerConfig(acme_ca_file=ca)))
        assert session.get(private_server).status_code == 200
    monkeypatch.setenv("SSL_CERT_FILE", str(ca))
    assert rejection(private_server) is None


def test_the_advice_is_never_the_option_that_has_failed(private_server, tmp_path, monkeypatch):
    new_certificate(other := tmp_path / "other.pem")
    said = rejection(private_server, "--ca-file", other)
    assert (f"Its issuer is not in {other}" in said, "--ca-file" in said) == (True, False)
    tls = _tls_context(Config(backend=BackendConfig(internal_proxy_ca_file=other)), private_server, False, False)
    with pytest.raises(DaemonFailure, match="Its issuer is not in"):
        DaemonClient(private_server, "secret", 10, tls, how_to_trust="Set that option").get("/")
    monkeypatch.setenv("SSL_CERT_FILE", str(other))
    assert "issuer certificate. To trust a private CA, run 'callfs login --ca-file" in rejection(private_server)


def test_a_python_without_any_ca(private_server, tmp_path, monkeypatch):
    monkeypatch.setattr(tls_client, "sys", SimpleNamespace(platform="darwin"))
    assert "trusts no CA at all. Run 'Install Certificates.command'" in rejection(private_server)
    (tmp_path / "ca.pem").rename(tmp_path / "system.pem")
    assert rejection(private_server) is None
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "typo.pem"))  # a choice is not overridden
    assert f"SSL_CERT_FILE names {tmp_path / 'typo.pem'}" in rejection(private_server)


@pytest.mark.parametrize("place", ["file", "directory", "nowhere"])
def test_a_private_ca(tmp_path, place):
    (directory := tmp_path / "certs").mkdir()
    file = tmp_path / "bundle.pem"
    new_certificate(file, "other.example.org")
    tls = new_certificate(
        {"file": file, "directory": directory / "own.pem", "nowhere": tmp_path / "own.pem"}[place]
    )
    subprocess.run(["openssl", "rehash", directory], check=True)
    if place == "file":
        tls = plain_ca(file)
    with HttpReceiver(tls) as http, MailReceiver(tls) as mail:
        environment = {
            "PATH": os.environ["PATH"],
            "HOME": str(tmp_path),
            "SSL_CERT_FILE": str(file),
            "SSL_CERT_DIR": str(directory),
            "AWS_ENDPOINT_URL": f"https://{http.address}",
            "AWS_ACCESS_KEY_ID": "id",
            "AWS_SECRET_ACCESS_KEY": "key",
            "AWS_MAX_ATTEMPTS": "1",
            "AWS_EC2_METADATA_DISABLED": "true",
        }
        command = [sys.executable, "-c", _CLIENTS, http.address, mail.address]
        results = subprocess.check_output(command, env=environment, text=True).splitlines()
    if place == "nowhere":
        assert ["certificate" in each for each in results] == [True] * 5, results
    else:
        assert results == ["trusted"] * 5


def test_a_file_with_one_private_ca_does_not_cut_off_public_services(tmp_path, monkeypatch):
    new_certificate(tmp_path / "own.pem")
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "own.pem"))
    monkeypatch.setenv("SSL_CERT_DIR", str(tmp_path))
    assert "ISRG Root" in str(ssl.create_default_context(cafile=bundle_file()).get_ca_certs())
    monkeypatch.setenv("DEFAULT_SSL_CERT_FILE", str(tmp_path / "own.pem"))  # as in the self-contained file
    assert "ISRG Root" not in str(ssl.create_default_context(cafile=bundle_file()).get_ca_certs())


def test_no_space_for_the_bundle(tmp_path, monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "own.pem"))
    monkeypatch.setattr("callfs.runtime.trust_store.shared_memory", lambda *_: Path("/dev/full").write_bytes(b"x"))
    with HttpReceiver(new_certificate(tmp_path / "own.pem")) as server:
        assert requests.get(f"https://{server.address}", verify=bundle_file(), timeout=30).status_code == 200


def test_acme_still_trusts_the_bundle_of_requests(tmp_path, monkeypatch):
    monkeypatch.setenv("REQUESTS_CA_BUNDLE", str(tmp_path / "own.pem"))
    with HttpReceiver(new_certificate(tmp_path / "own.pem")) as authority, requests.Session() as session:
        session.mount("https://", _Trust(ServerConfig()))
        assert session.get(f"https://{authority.address}").status_code == 200


def test_no_module_uses_the_default_of_its_library():
    defaults = ("platformTrust", "BrowserLikePolicyForHTTPS()", "botocore.session")
    found = [path.name for path in (ROOT / "callfs").rglob("*.py") if any(map(path.read_text().count, defaults))]
    assert found == ["trust_store.py"]
