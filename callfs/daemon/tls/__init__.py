"""
The TLS certificates of a node.

- ``certificates``: loads them at startup and on SIGHUP
- ``server_tls``: the certificate that is presented to clients
- ``certificate_watch``: warns before a certificate expires
"""
