"""
The semantics of each command, as pure functions.

A decision function takes a command and the store's :class:`~callfs.metadata.decisions.facts.Facts`. It returns a
result and the effects that the store must apply, or raises an error that rejects the command.

- ``table``: maps each command to its decision
- ``facts``, ``effects``: the inputs and outputs of a decision
- ``tree/``: files, directories, preconditions, and WebDAV locks and properties
- ``history/``: retaining, restoring and purging deleted and overwritten content
- ``buckets/``: buckets, directory markers, S3 versions and multipart uploads
- ``placement/``: relocation, replicas and shard repair
- ``links``: share links
- ``instances``: node registration and draining
- ``imports``: imports into an empty store
- ``records``: compare-and-set on the record table
- ``root_values``, ``legacy``, ``activate``: format 2's values in the root inode, and their conversion
"""
