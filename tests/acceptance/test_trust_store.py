"""Outgoing connections trust the same CAs, whichever library makes them."""

import os
import ssl
import subprocess
import sys

import pytest
import requests

from callfs.config.schema import ServerConfig
from callfs.daemon.tls.acme_order import _Trust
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


@pytest.mark.parametrize("place", ["file", "directory", "nowhere"])
def test_a_private_ca(tmp_path, place):
    (directory := tmp_path / "certs").mkdir()
    file = tmp_path / "bundle.pem"
    new_certificate(file, "other.example.org")
    tls = new_certificate(
        {"file": file, "directory": directory / "own.pem", "nowhere": tmp_path / "own.pem"}[place]
    )
    subprocess.run(["openssl", "rehash", directory], check=True)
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


def test_a_python_without_memfd_create(tmp_path, monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "own.pem"))
    monkeypatch.delattr(os, "memfd_create", raising=False)
    with HttpReceiver(new_certificate(tmp_path / "own.pem")) as server:
        assert requests.get(f"https://{server.address}", verify=bundle_file(), timeout=30).status_code == 200


def test_no_space_for_the_bundle(tmp_path, monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "own.pem"))
    monkeypatch.delattr(os, "memfd_create", raising=False)
    monkeypatch.setattr("tempfile.TemporaryFile", lambda **_: open("/dev/full", "wb"))  # noqa: SIM115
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
