"""The record layer, and the private names of pyOpenSSL that it depends on."""

import os
from concurrent.futures import ThreadPoolExecutor

import OpenSSL
import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from OpenSSL import SSL

from callfs.cli.tls import self_signed_pair

PRIVATE_NAMES = {
    "connection": ("_ssl", "_into_ssl", "_from_ssl", "_raise_ssl_error"),
    "lib": ("BIO_read", "BIO_write", "SSL_read", "SSL_write", "SSL_get_error", "SSL_ERROR_WANT_READ"),
    "ffi": ("from_buffer",),
}


def test_pyopenssl_has_the_private_names():
    util = getattr(OpenSSL, "_util", None)
    owners = {name: getattr(util, name, None) for name in ("lib", "ffi")}
    owners["connection"] = SSL.Connection(SSL.Context(SSL.TLS_METHOD), None)
    missing = [name for owner, names in PRIVATE_NAMES.items() for name in names if not hasattr(owners[owner], name)]
    assert not missing, f"pyOpenSSL {OpenSSL.__version__} lacks {missing}: adapt callfs/runtime/tls_records.py"


@pytest.fixture
def ends():
    """A client that uses pyOpenSSL's public methods, and the record layer of its server."""
    # Imported late, so that the test above can report an incompatible version.
    from callfs.runtime.tls_records import RecordLayer, encrypt_whole_buffers

    certificate, key = self_signed_pair(["localhost"], 1)
    context = SSL.Context(SSL.TLS_SERVER_METHOD)
    context.use_certificate(x509.load_pem_x509_certificate(certificate.encode()))
    context.use_privatekey(load_pem_private_key(key.encode(), None))
    encrypt_whole_buffers(context)
    client, server = SSL.Connection(SSL.Context(SSL.TLS_CLIENT_METHOD), None), SSL.Connection(context, None)
    client.set_connect_state()
    server.set_accept_state()
    records = RecordLayer(server)
    with pytest.raises(SSL.WantReadError):
        client.do_handshake()
    records.add_input(client.bio_read(1 << 20))
    records.decrypt([])
    client.bio_write(records.take_output())
    client.do_handshake()
    records.add_input(client.bio_read(1 << 20))
    records.decrypt([])
    return client, records


@pytest.mark.parametrize("step", [7001, 1 << 21])
def test_input_is_decrypted_however_it_is_split(ends, step):
    client, records = ends
    data, content = os.urandom(1 << 20), []
    client.sendall(data[:1])
    client.sendall(data[1:])
    encrypted = client.bio_read(1 << 21)
    for start in range(0, len(encrypted), step):
        records.add_input(encrypted[start : start + step])
        records.decrypt(content)
    assert b"".join(content) == data


def test_content_before_close_notify_is_kept(ends):
    client, records = ends
    client.sendall(b"last words")
    client.shutdown()
    records.add_input(client.bio_read(1000))
    with pytest.raises(SSL.ZeroReturnError):
        records.decrypt(content := [])
    assert content == [b"last words"]


def test_nothing_is_encrypted_after_a_corrupt_record(ends):
    _, records = ends
    records.add_input(b"\x17\x03\x03\x00\x20" + bytes(32))
    with pytest.raises(SSL.Error, match="bad record mac"):
        records.decrypt([])
    with pytest.raises(SSL.Error):
        records.encrypt(b"x")


def test_each_thread_has_its_own_buffer(ends):
    client, records = ends

    def encrypt(data):
        assert records.encrypt(data) == len(data)
        return records.take_output()

    first = encrypt(b"first")
    with ThreadPoolExecutor(1) as thread:
        second = thread.submit(encrypt, b"second").result()
    client.bio_write(bytes(first) + bytes(second))
    assert [client.recv(100), client.recv(100)] == [b"first", b"second"]
    assert not records.take_output()
