"""
Server-side copies.

A crash during a directory copy leaves a private directory whose name starts with ``.copy-``. It is recorded in the
metadata, and any node removes it ten minutes later.

- ``copy_file``: copies a file to another path
- ``copy_tree``: the one tree copier: from a live or retained source, stopping or skipping, staged or in place
- ``live``: copies a live entry with it, and replaces the destination
- ``progress``: counts and names what a copy has written, skipped and made private
- ``selection``: copies several entries into a directory, and skips those that cannot be copied
- ``background``: runs such a copy without a request, and records its progress
- ``unfinished``: provides temporary directories for directory copies in progress
"""
