"""
The Redis client that the metadata store and the lock service share.

- ``pool``: persistent connections, and script execution
- ``connection``: a single connection
- ``access``: the server's address, credentials and TLS settings
- ``errors``: the client's errors, and their translation for callers
"""
