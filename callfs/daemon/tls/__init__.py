"""
The TLS certificates of a node.

- ``certificates``: loads them at startup and on SIGHUP
- ``server_tls``: the certificate that is presented to clients
- ``certificate_watch``: warns before a certificate expires
- ``acme_tls``: the certificates that are presented with automatic HTTPS
- ``acme_renewal``: decides when to order a certificate, and stores it
- ``acme_order``: the conversation with the CA
- ``acme_challenges``: answers the CA on port 80, and redirects other clients
"""
