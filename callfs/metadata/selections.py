"""
The sets of inodes that a store can find without reading the others.

The SQL stores have a partial index for each, which the database maintains.
"""

import enum


class Selection(enum.Enum):
    """A set of inodes. A store may add others to it, but never omits one. The value names the index."""

    TRASH = "trash"
    """The items that were deleted or replaced."""
    VERSIONS = "versions"
    """The items that were overwritten."""
    PRIVATE_DIRECTORIES = "private_directories"
    """The directories that other users cannot read."""
    POLICIES = "policies"
    """The directories that set a part of a policy."""
