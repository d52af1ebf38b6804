"""Points the bundled copies of OpenSSL at the system's CA certificates, or else at those of certifi."""

import os

# Debian and Arch, Red Hat before and since version 10, SUSE
_SYSTEM_FILES = (
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/ca-bundle.pem",
)

if "SSL_CERT_FILE" not in os.environ:
    _own_file = os.path.join(os.path.dirname(__file__), "certifi", "cacert.pem")
    os.environ["SSL_CERT_FILE"] = next(filter(os.path.exists, _SYSTEM_FILES), _own_file)
    os.environ["DEFAULT_SSL_CERT_FILE"] = os.environ["SSL_CERT_FILE"]  # for callfs.runtime.trust_store
os.environ.setdefault("SSL_CERT_DIR", "/etc/ssl/certs")
