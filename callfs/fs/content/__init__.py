"""
Reading and writing of file content: access checks, staging, commit and publication.

- ``read``: looks up and reads files, with failover between copies
- ``write``: stores a body and publishes it with one command
- ``mtime``: sets the mtime of an upload during a rolling upgrade
- ``write_checks``: the checks that run before the body is read
- ``commit``: commits new content to one or two locations, and publishes it
- ``checksums``: the SHA-1 and MD5 checksums that are stored for ownCloud clients
- ``inline``: access to content that is stored in the metadata store
"""
