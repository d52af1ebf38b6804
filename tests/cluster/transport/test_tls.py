"""The TLS context of Raft peers, with keys that the ``openssl`` command has made."""

import subprocess
from contextlib import suppress

import pytest
from OpenSSL import SSL

from callfs.cluster.transport.tls import PeerTLS, TLSUnusable

pytestmark = pytest.mark.tools


def self_signed(folder, options):
    command = f"openssl req -x509 -subj /CN=n1 -addext subjectAltName=DNS:n1 -out crt -keyout key {options}"
    subprocess.run(command.split(), cwd=folder, check=True, capture_output=True)
    return PeerTLS(folder / "crt", folder / "key", folder / "crt", node_id="n1", raft_address="127.0.0.1:1")


def handshake(client, server):
    client.set_connect_state()
    server.set_accept_state()
    for sender, receiver in [(client, server), (server, client)] * 2:
        with suppress(SSL.WantReadError):
            sender.do_handshake()
        with suppress(SSL.WantReadError):
            receiver.bio_write(sender.bio_read(65536))


@pytest.mark.parametrize("algorithm", ["rsa", "rsa-pss", "ed25519"])
def test_key_types(tmp_path, algorithm):
    tls = self_signed(tmp_path, f"-newkey {algorithm} -noenc")
    server = tls.serverConnectionForTLS(None)
    handshake(tls.connection_to("n1"), server)
    assert server.get_peer_certificate(as_cryptography=True).subject.rfc4514_string() == "CN=n1"


def test_a_client_without_a_certificate_is_refused(tmp_path):
    server = self_signed(tmp_path, "-newkey ed25519 -noenc").serverConnectionForTLS(None)
    with pytest.raises(SSL.Error, match="did not return a certificate"):
        handshake(SSL.Connection(SSL.Context(SSL.TLS_METHOD)), server)


def test_a_passphrase_is_named(tmp_path):
    with pytest.raises(TLSUnusable, match="passphrase"):
        self_signed(tmp_path, "-newkey ed25519 -passout pass:secret")
