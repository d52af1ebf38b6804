"""
Authentication and its failure limits, independent of any protocol.

Credentials and a client address go in, and a principal comes out. A protocol's server parses its own credentials,
as :mod:`callfs.web.credentials` does for HTTP.

- ``authenticator``: maps API keys, tokens, session cookies and S3 access keys to principals
- ``root_password``: limits guesses of the root password, and ties sessions to it
- ``printed_guard``: confines the secrets of the printed example to this machine and the other nodes
- ``signing_secrets``: the secrets for S3 signatures and tokens
- ``token_format``: parses and signs tokens
- ``browser_session``: signs and verifies the value of the session cookie
- ``attempts``: exchanges a password or a verified identity for a session, and limits failed attempts
- ``passwords``: password hashing
- ``rate_limit``: per-client rate limits
"""
