"""Decides which local modes make an entry private, for all programs that upload local entries."""

import stat


def exposing_bits(*, is_directory: bool) -> int:
    """Return the mode bits that other users need to read an entry. In a directory, they must list and search."""
    return stat.S_IROTH | stat.S_IXOTH if is_directory else stat.S_IROTH


def is_private_mode(mode: int) -> bool:
    """Return whether a mode, which includes the entry's type, keeps other users from reading the entry."""
    needed = exposing_bits(is_directory=stat.S_ISDIR(mode))
    return mode & needed != needed
