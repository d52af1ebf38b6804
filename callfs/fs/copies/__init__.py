"""
Server-side copies.

- ``copy_file``: copies a file to another path
- ``unfinished``: provides temporary directories for directory copies in progress
"""
