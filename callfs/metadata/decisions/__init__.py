"""
The semantics of each command, as pure functions.

A decision function takes a command and the store's :class:`~callfs.metadata.decisions.facts.Facts`. It returns a
result and the effects that the store must apply, or raises an error that rejects the command. Each subpackage
builds on those listed before it.

- ``table``: maps each command to its decision
- ``facts``, ``effects``: the inputs and outputs of a decision
- ``tree/``: lookups, preconditions, quotas, the feed, and WebDAV locks and properties
- ``placement/``: goals, relocation and damage marks
- ``history/``: retaining and purging deleted and overwritten content
- ``namespace/``: creating, removing, moving and restoring entries, and the settings of directories
- ``buckets/``: buckets, directory markers, S3 versions and multipart uploads
- ``links``, ``link_uses``: share links, and the counting of their uses
- ``instances``: node registration and draining
- ``encryption``: the key for new content
- ``file_digests``: the SHA-256 of a file with a CRC digest
- ``imports``: imports into an empty store
- ``records``: compare-and-set on the record table
"""
