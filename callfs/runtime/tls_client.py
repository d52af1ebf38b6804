"""
The standard library's TLS contexts for outgoing connections, and the advice for a certificate that they reject.

Python's default is ``VERIFY_X509_STRICT``, which rejects a CA from a plain ``openssl req -x509`` for its missing
key usage. curl and the daemon's other connections accept it.
The flag is always cleared, because ``SSL_CERT_FILE`` and the system's trust store can name such a CA too.

The client imports this module, so it needs only the standard library.
"""

import os
import ssl
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary

# OpenSSL's X509_V_ERR codes
NAME_MISMATCHES = (62, 64)  # HOSTNAME_MISMATCH and IP_ADDRESS_MISMATCH
_OUTSIDE_VALIDITY = (9, 10)  # CERT_NOT_YET_VALID and CERT_HAS_EXPIRED
_UNKNOWN_ISSUER = (2, 7, 18, 19, 20, 21)  # it is missing, has another key, or the certificate is self-signed

HASHED_NAME = "[0-9a-f]" * 8 + ".[0-9]*"
"""OpenSSL ignores the other files in its directory."""
_SYSTEM_FILES = (
    "/etc/ssl/cert.pem",  # macOS, the BSDs and Alpine
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
)
"""For a Python that has no CAs, such as python.org's on macOS before ``Install Certificates.command`` has run."""


class Trust(NamedTuple):
    """
    The CAs of a context, as far as they matter for the advice.

    :param ca_file: the file that the user has named.
    :param is_empty: whether the context has no CA at all.
    """

    ca_file: str | None = None
    is_empty: bool = False


_trusts: WeakKeyDictionary[ssl.SSLContext, Trust] = WeakKeyDictionary()


def client_context(
    ca_file: str | None = None, *, with_system: bool = True, ca_text: str | None = None
) -> ssl.SSLContext:
    """
    Return a context that trusts the system's CAs and those in a file.

    :param with_system: if false, a file replaces the system's CAs.
    :param ca_text: the PEM text to trust beside the system's CAs in place of the file's content.
    :raises OSError: the file is unreadable or has no certificate.
    """
    if ca_file is not None and not with_system:
        context = ssl.create_default_context(cafile=ca_file)
    else:
        context = ssl.create_default_context()
        if _is_empty(context) and not os.environ.get("SSL_CERT_FILE"):
            _load_system_file(context)
        if ca_text:
            context.load_verify_locations(cadata=ca_text)
        elif ca_file is not None:
            context.load_verify_locations(ca_file)
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    _trusts[context] = Trust(ca_file, ca_file is None and _is_empty(context))
    return context


def _is_empty(context: ssl.SSLContext) -> bool:
    if context.cert_store_stats()["x509"]:
        return False
    directory = ssl.get_default_verify_paths().capath  # its certificates are loaded only on demand
    return directory is None or not any(Path(directory).glob(HASHED_NAME))


def _load_system_file(context: ssl.SSLContext) -> None:
    for file in _SYSTEM_FILES:
        try:
            context.load_verify_locations(file)
        except OSError:
            continue
        return


def configure_libraries() -> None:
    """Clear the flag in this whole process. Apprise and urllib3 build their own contexts, and have no hook."""

    def without_flag(wrap: Callable[..., Any]) -> Callable[..., Any]:
        def call(context: ssl.SSLContext, *args: Any, **kwargs: Any) -> Any:
            context.verify_flags &= ~ssl.VERIFY_X509_STRICT
            return wrap(context, *args, **kwargs)

        return call

    for name in ("wrap_socket", "wrap_bio"):
        setattr(ssl.SSLContext, name, without_flag(getattr(ssl.SSLContext, name)))


def trust_of(context: ssl.SSLContext | None) -> Trust:
    """Return what a context trusts. Nothing is known of one that :func:`client_context` has not built."""
    return Trust() if context is None else _trusts.get(context, Trust())


def certificate_advice(error: ssl.SSLCertVerificationError, trust: Trust, how_to_trust: str) -> str:
    """
    Return what to do about a rejected certificate.

    :param how_to_trust: the sentence that says how to name a CA. It is used only if that can help.
    """
    if error.verify_code in NAME_MISMATCHES:
        return "Use a host name or address that the certificate lists"
    if error.verify_code in _OUTSIDE_VALIDITY:
        return "Renew the certificate, or correct this machine's clock"
    if error.verify_code not in _UNKNOWN_ISSUER:
        return "Replace the server's certificate, or the CA that issued it"
    if trust.ca_file is not None:
        return (
            f"Its issuer is not in {trust.ca_file}. Add the certificate of the server's CA to that file, and check "
            "that the server sends its intermediate certificates"
        )
    if not trust.is_empty:
        return how_to_trust
    if file := os.environ.get("SSL_CERT_FILE"):
        remedy = f"SSL_CERT_FILE names {file}, which has none; correct or unset it"
    elif sys.platform == "darwin":
        remedy = "Run 'Install Certificates.command' in its folder in /Applications"
    else:
        remedy = "Install the package ca-certificates"
    return f"This Python trusts no CA at all. {remedy}. {how_to_trust}"
