"""Creates the keys and X.509 certificates for ``callfs tls``, ``callfs cluster`` and automatic HTTPS."""

import datetime
import ipaddress
from collections.abc import Sequence
from dataclasses import dataclass

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

LOOPBACK_NAMES = ("localhost", "127.0.0.1", "::1")
CA_DAYS = 30 * 365
NODE_DAYS = 10 * 365

_MAX_COMMON_NAME_LENGTH = 64
_MAX_CLOCK_SKEW = datetime.timedelta(days=1)
_ALL_TIMES = (datetime.datetime(1970, 1, 1), datetime.datetime(9999, 12, 31))

Key = ec.EllipticCurvePrivateKey


def generate_key() -> Key:
    """Generate a private key."""
    return ec.generate_private_key(ec.SECP256R1())


def parse_key(pem: str) -> Key:
    """
    Parse a private key.

    :raises ValueError: the text is not an unencrypted elliptic curve key in PEM format.
    """
    key = None if "ENCRYPTED" in pem else serialization.load_pem_private_key(pem.encode(), None)
    if not isinstance(key, Key):
        raise ValueError("not an unencrypted elliptic curve key")
    return key


def key_pem(key: Key) -> str:
    """Return a private key in PEM format."""
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    ).decode("ascii")


def certificate_pem(certificate: x509.Certificate) -> str:
    """Return a certificate in PEM format."""
    return certificate.public_bytes(serialization.Encoding.PEM).decode("ascii")


def general_name(name: str) -> x509.GeneralName:
    """
    Convert a host name or an IP address to a subject alternative name.

    :raises ValueError: the name is not ASCII.
    """
    try:
        return x509.IPAddress(ipaddress.ip_address(name))
    except ValueError:
        return x509.DNSName(name)


def self_signed_certificate(key: Key, names: Sequence[str], days: int | None) -> x509.Certificate:
    """Create a self-signed certificate for host names and IP addresses. Without ``days``, it is always valid."""
    return (
        _builder(key, names[0], days)
        .add_extension(x509.SubjectAlternativeName([general_name(name) for name in names]), critical=False)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(key.public_key()), critical=False)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
        .sign(key, hashes.SHA256())
    )


@dataclass(frozen=True)
class CertificateAuthority:
    """A cluster's CA. Every node has its key, so that the cluster can grow after the loss of any node."""

    certificate: x509.Certificate
    key: Key

    @classmethod
    def create(cls) -> CertificateAuthority:
        """Create a new CA."""
        key = generate_key()
        usage = x509.KeyUsage(
            digital_signature=False,
            content_commitment=False,
            key_encipherment=False,
            data_encipherment=False,
            key_agreement=False,
            key_cert_sign=True,
            crl_sign=True,
            encipher_only=False,
            decipher_only=False,
        )
        # Clients find a CA by its name, so the CAs of different clusters need different names.
        suffix = x509.SubjectKeyIdentifier.from_public_key(key.public_key()).digest[:4].hex()
        certificate = (
            _builder(key, f"CallFS cluster CA {suffix}", CA_DAYS)
            .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
            .add_extension(usage, critical=True)
            .sign(key, hashes.SHA256())
        )
        return cls(certificate, key)

    def issue(self, key: Key, node_id: str, names: Sequence[x509.GeneralName]) -> x509.Certificate:
        """Issue a node's certificate, for HTTPS and for both ends of a Raft connection."""
        all_names = dict.fromkeys([x509.UniformResourceIdentifier(f"callfs:{node_id}"), *names])
        usage = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH])
        return (
            _builder(key, node_id, NODE_DAYS, self.certificate.subject)
            .add_extension(x509.SubjectAlternativeName(all_names), critical=False)
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(self.key.public_key()), False)
            .add_extension(usage, critical=False)
            .sign(self.key, hashes.SHA256())
        )


def _builder(key: Key, name: str, days: int | None, issuer: x509.Name | None = None) -> x509.CertificateBuilder:
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name[:_MAX_COMMON_NAME_LENGTH])])
    now = datetime.datetime.now(datetime.UTC)
    start, end = _ALL_TIMES if days is None else (now - _MAX_CLOCK_SKEW, now + datetime.timedelta(days=days))
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer or subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(start)
        .not_valid_after(end)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )
