"""
Reading and writing of file content: access checks, staging, commit and publication.

Over plain TCP, a download uses ``sendfile`` for the local disk, and ``splice`` for a peer, which has verified the
data (``X-CallFS-Verify``). If a peer aborts its response, the next chunk is requested alone to distinguish damage
from an outage.

A streamed write locks its path only to publish. An inline write takes no lock and makes no earlier query. With
SQLite and Raft, a body that arrived with its headers usually takes no lock either.

- ``read``: looks up and opens files
- ``failover``: reads from whichever copy responds with intact data
- ``one_copy``: opens one copy, wherever it is stored, and reports its damage
- ``verified``: verifies a copy against its checksums, and builds missing ones
- ``shard``: reads a single shard of an erasure-coded file
- ``write``: stores a body and publishes it with one command
- ``writers``: stores a body in several locations at once
- ``mtime``: sets the mtime of an upload during a rolling upgrade
- ``write_checks``: the checks that run before the body is read
- ``commit``: commits new content to one or two locations, and publishes it
- ``checksums``: the SHA-1 and MD5 checksums that are stored for ownCloud clients
- ``inline_repair``: recovers damaged inline content from other nodes
- ``inline``: access to content that is stored in the metadata store
"""
