"""The certificate that clients are shown: what can't be used is said so that an operator can mend it."""

import os
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import serialization
from OpenSSL import SSL

from callfs.cli.tls import self_signed_pair
from callfs.daemon.tls.server_tls import ServerTLS, UnusableCertificate
from tests.support.manual import block

PROTOCOLS = (b"h2", b"http/1.1")
DAY_SECONDS = 86400


@pytest.fixture
def files(tmp_path: Path) -> tuple[Path, Path]:
    """A certificate and its key."""
    paths = (tmp_path / "server.crt", tmp_path / "server.key")
    for path, content in zip(paths, self_signed_pair(["localhost"], 30), strict=True):
        path.write_text(content)
        path.chmod(0o600)
    return paths


def encrypted(key: str) -> str:
    """The same key under a passphrase."""
    loaded = serialization.load_pem_private_key(key.encode(), None)
    protection = serialization.BestAvailableEncryption(b"secret")
    return loaded.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, protection).decode()


@pytest.mark.parametrize(
    ("number", "change", "said"),
    [
        (0, lambda _: "", "no usable certificate"),
        (0, lambda pem: pem.replace("M", "N", 9), "no usable certificate"),
        (0, lambda _: self_signed_pair(["localhost"], 30)[0], "does not match the certificate"),
        (1, lambda _: "", "no usable private key"),
        (1, encrypted, "passphrase"),
    ],
)
def test_unusable(files: tuple[Path, Path], number: int, change: Callable[[str], str], said: str) -> None:
    """The message says what is wrong and with which file; what was read before stays in force."""
    tls = ServerTLS(*files, PROTOCOLS)
    expires_at = tls.expires_at
    files[number].write_text(change(files[number].read_text()))
    for attempt in (lambda: ServerTLS(*files, PROTOCOLS), lambda: tls.reload(*files)):
        with pytest.raises(UnusableCertificate, match=said) as caught:
            attempt()
        assert str(files[number]) in str(caught.value)
    assert tls.expires_at == expires_at


def test_missing(files: tuple[Path, Path]) -> None:
    """So does one for a file that isn't there."""
    files[1].unlink()
    with pytest.raises(UnusableCertificate, match=r"server\.key_file can't be read"):
        ServerTLS(*files, PROTOCOLS)


def test_expiry_of_the_chain(files: tuple[Path, Path]) -> None:
    """A chain is worth nothing any more when the first of its certificates has expired."""
    files[0].write_text(files[0].read_text() + self_signed_pair(["authority"], 3)[0])
    tls = ServerTLS(*files, PROTOCOLS)
    assert tls.expires_at == pytest.approx(time.time() + 3 * DAY_SECONDS, abs=600)


def test_key_that_others_read(files: tuple[Path, Path]) -> None:
    """A private key that every user of the machine can read is worth a warning."""
    tls = ServerTLS(*files, PROTOCOLS)
    assert tls.readable_key_warning() == ""
    files[1].chmod(0o644)
    assert f"chmod o-r {files[1]}" in tls.readable_key_warning()


def test_key_that_is_gone(files: tuple[Path, Path]) -> None:
    """A reload that finds no key goes on with the rest: of a file that isn't there, there is nothing to warn."""
    tls = ServerTLS(*files, PROTOCOLS)
    files[1].unlink()
    assert tls.readable_key_warning() == ""


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_saved_by_an_editor(files: tuple[Path, Path], encoding: str) -> None:
    """PEM files are read with a byte order mark, in UTF-16, and with Windows line endings."""
    for path in files:
        path.write_text(path.read_text(), encoding, newline="\r\n")
    assert ServerTLS(*files, PROTOCOLS).expires_at > time.time()


AES_128, AES_256, CHACHA = "TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256"
OLD_128, OLD_256, OLD_CHACHA = (
    f"ECDHE-ECDSA-{name}" for name in ("AES128-GCM-SHA256", "AES256-GCM-SHA384", "CHACHA20-POLY1305")
)


def negotiate(files, offered):
    """Return the cipher that a client gets for an offer of one TLS version's ciphers, or ``None``."""
    context = SSL.Context(SSL.TLS_CLIENT_METHOD)
    if offered.startswith("TLS_"):
        context.set_min_proto_version(SSL.TLS1_3_VERSION)
        context.set_tls13_ciphersuites(offered.encode())
    else:
        context.set_max_proto_version(SSL.TLS1_2_VERSION)
        context.set_cipher_list(offered.encode())
    client = SSL.Connection(context, None)
    server = ServerTLS(*map(Path, files), PROTOCOLS).serverConnectionForTLS(None)
    client.set_connect_state()
    server.set_accept_state()
    for end, other in ((client, server), (server, client)) * 2:
        try:
            with suppress(SSL.WantReadError):
                end.do_handshake()
        except SSL.Error:
            return None
        with suppress(SSL.WantReadError):
            other.bio_write(end.bio_read(65536))
    return server.get_cipher_name()


@pytest.mark.parametrize(
    ("offered", "chosen"),
    [
        ((AES_256, CHACHA, AES_128), AES_128),
        ((CHACHA, AES_128), CHACHA),
        ((AES_256,), AES_256),
        ((OLD_256, OLD_CHACHA, OLD_128), OLD_128),
        ((OLD_CHACHA, OLD_128), OLD_CHACHA),
        (("ECDHE-ECDSA-AES128-SHA256",), None),
    ],
)
def test_choice_of_cipher(files, offered, chosen):
    assert negotiate(files, ":".join(offered)) == chosen


@pytest.mark.parametrize(
    ("tls_1_2", "chosen"), [(f"{OLD_256}:ECDHE-ECDSA-AES128-SHA256", OLD_256), ("ECDHE-ECDSA-AES128-SHA256", None)]
)
def test_ciphers_that_the_policy_removes_stay_off(files, tmp_path, tls_1_2, chosen):
    """OpenSSL reads its configuration once, so this needs a new process."""
    policy = tmp_path / "openssl.cnf"
    policy.write_text(block("https", "openssl_conf").replace("ECDHE+AES256+AESGCM", tls_1_2))
    offers = [f"{CHACHA}:{AES_128}:{AES_256}", AES_128, f"{OLD_CHACHA}:{OLD_128}:{OLD_256}", tls_1_2]
    script = f"import sys, {__name__} as t; print([t.negotiate(sys.argv[1:], offer) for offer in {offers}])"
    output = subprocess.check_output(
        [sys.executable, "-c", script, *files], env=os.environ | {"OPENSSL_CONF": str(policy)}, text=True
    )
    assert output.strip() == str([AES_256, None, chosen, chosen])
