"""
Server-side copies.

- ``copy_file``: copies a file to another path
- ``copy_tree``: copies a file or a whole directory, and replaces the destination
- ``unfinished``: provides temporary directories for directory copies in progress
"""
