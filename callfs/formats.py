"""
The format of this version, and the check that keeps different formats apart.

A format covers the stored metadata, the rules of its commands and the protocols between nodes. Nodes of one format
mix freely, and nodes of different formats never serve together. :mod:`callfs.migrations` converts older data.
"""

FORMAT = 8
FORMAT_HEADER = "X-CallFS-Format"
"""The header in which a node sends its format with each HTTP request to another node."""


def is_current(number: int) -> bool:
    """Return whether a peer or a store with this format can be used as it is."""
    return number == FORMAT
