"""
The semantics of each command, as pure functions.

A decision function takes a command and the store's :class:`~callfs.metadata.decisions.facts.Facts`. It returns a
result and the effects that the store must apply, or raises an error that rejects the command.
:data:`~callfs.metadata.decisions.table.DECISIONS` maps each command to its function.

The decisions cover files and trees, preconditions such as ``If-Match``, WebDAV locks and properties, share links,
node registration, and imports.
"""
