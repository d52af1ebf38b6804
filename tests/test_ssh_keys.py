"""The parsing of SSH public keys."""

import base64
import textwrap

import pytest
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import PrivateFormat
from twisted.conch.ssh.common import MP, NS

from callfs.errors import BadRequest
from callfs.ssh_keys import MAX_LENGTH, fingerprint, parse_public_key
from tests.support.ssh_keys import blob_of, private_text, public_line


def rsa_line(bits, comment=""):
    return public_line(comment, rsa.RSAPublicNumbers(65537, 2**bits - 1).public_key())


def line_of(key_type, rest):
    return f"{key_type} {base64.b64encode(NS(key_type) + rest).decode()}"


def rfc_4716(line, headers=""):
    body = textwrap.fill(line.split()[1], 64)
    return f"---- BEGIN SSH2 PUBLIC KEY ----\n{headers}{body}\n---- END SSH2 PUBLIC KEY ----\n"


COMMENT = "Jörg's laptop"
LINE = rsa_line(3072, COMMENT)
DSA = line_of("ssh-dss", MP(7) * 4)
CURVES = (ec.SECP256R1(), ec.SECP384R1(), ec.SECP521R1())

ACCEPTED = {
    "ed25519": public_line(),
    **{curve.name: public_line("", ec.generate_private_key(curve).public_key()) for curve in CURVES},
    "smallest RSA": rsa_line(2048),
    "largest RSA": rsa_line(16384),
}
FORMS = {
    "text": LINE,
    "BOM and CRLF": f"{LINE}\r\n".encode("utf-8-sig"),
    "blank lines and comments": f"\n\n# ssh-rsa AAAA was lost\n  {LINE}  \n\n",
    "tabs": LINE.replace(" ", "\t"),
    "no-break spaces": LINE.replace(" ", "\xa0"),
    "wrapped": textwrap.fill(LINE, 72, break_on_hyphens=False),
    "wrapped and joined": textwrap.fill(LINE, 72, break_on_hyphens=False).replace("\n", " "),
    "control characters": LINE + "\x1b\x7f",
    "PuTTYgen": rfc_4716(LINE, f'Comment: "{COMMENT}"\n').replace("\n", "\r\n").encode(),
    "RFC 4716 joined by spaces": rfc_4716(LINE, f'Comment: "{COMMENT}"\n').replace("\n", " "),
    "RFC 4716 joined": rfc_4716(LINE, f'Comment: "{COMMENT}"\n').replace("\n", ""),
    "RFC 4716 joined without quotes": rfc_4716(LINE, f"Subject: AAAA\nComment: {COMMENT}\n").replace("\n", " "),
    "continued header": rfc_4716(LINE, "Subject: me\ncomment: Jörg's lap\\\ntop\n"),
}
REFUSED = {
    "OpenSSH private": (private_text(), "private key"),
    "UTF-16": (f"{LINE}\r\n".encode("utf-16"), "save it as UTF-8"),
    "private in UTF-16": (private_text().encode("utf-16-le"), "use the .pub file"),
    "private without its first line": (private_text().partition("\n")[2], "private key"),
    "PEM private": (private_text(PrivateFormat.PKCS8), "private key"),
    "PuTTY private": ("PuTTY-User-Key-File-3: ssh-ed25519\nEncryption: none\n", "private key"),
    "public and private": (f"{LINE}\n{private_text()}", "private key"),
    "DSA": (DSA, "DSA keys"),
    "DSA in RFC 4716": (rfc_4716(DSA), "DSA keys"),
    "short RSA": (rsa_line(2047), "has 2047 bits"),
    "long RSA": (rsa_line(16385), "has 16385 bits"),
    "certificate": (line_of("ssh-ed25519-cert-v01@openssh.com", NS("nonce")), "certificates"),
    "security key": (line_of("sk-ssh-ed25519@openssh.com", NS(bytes(32)) + NS("ssh:")), "security key"),
    "unknown type": (line_of("ssh-ed448", NS(bytes(57))), "not Ed25519, ECDSA or RSA"),
    "two keys": (f"{LINE}\n{public_line()}\n", "there are 2"),
    "two forms": (rfc_4716(LINE) + public_line(), "there are 2"),
    "options": (f'from="192.0.2.1",no-pty {LINE}', "options would be ignored"),
    "oversized": (LINE + " " * MAX_LENGTH, "too large"),
    "empty": ("", "not an SSH public key"),
    "binary": (bytes(range(256)), "not an SSH public key"),
    "truncated": (LINE[:200], "damaged"),
    "truncated RFC 4716": (rfc_4716(LINE)[:161], "damaged"),
    "RFC 4716 without base64": (rfc_4716("a ü"), "damaged"),
    "RFC 4716 with only a header": (rfc_4716("a b:c"), "damaged"),
    "wrong type": (LINE.replace("ssh-rsa", "ssh-ed25519"), "damaged"),
    "not on the curve": (line_of("ecdsa-sha2-nistp256", NS("nistp256") + NS(b"\4" + bytes(64))), "damaged"),
    "compressed point": (line_of("ecdsa-sha2-nistp256", NS("nistp256") + NS(b"\2" + bytes(32))), "damaged"),
    "empty point": (line_of("ecdsa-sha2-nistp256", NS("nistp256") + NS(b"")), "damaged"),
}


@pytest.mark.parametrize("name", ACCEPTED)
def test_accepted_types(name):
    key = parse_public_key(ACCEPTED[name])
    assert (key.blob, key.comment, key.line) == (blob_of(ACCEPTED[name]), "", ACCEPTED[name])


@pytest.mark.parametrize("name", FORMS)
def test_saved_forms(name):
    assert parse_public_key(FORMS[name]) == (blob_of(LINE), COMMENT)


@pytest.mark.parametrize("name", REFUSED)
def test_a_refusal_names_its_cause(name):
    content, cause = REFUSED[name]
    with pytest.raises(BadRequest, match=cause):
        parse_public_key(content)


def test_the_fingerprint_is_that_of_ssh_keygen():
    key = parse_public_key("ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAILucQxR6kbDQOhh+37kwo8b4zhLZUNwNc8FHE3CiAzjA")
    assert fingerprint(key.blob) == "SHA256:wS/8Hw6NtB6xKKDae1B7Dd2Qb9HtrbapwyTrGsTZU+M"
