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


def check_format(number: int, what: str, error: type[Exception], may_upgrade: bool) -> None:
    """
    Check that stored data has the current format, or an older one that the caller will convert.

    :param what: the subject of the message, such as ``the database /var/lib/callfs/callfs.sqlite3``.
    :param error: the exception to raise otherwise.
    """
    if number > FORMAT:
        raise error(
            f"{what} has format {number}, written by a newer CallFS, but this version supports only format "
            f"{FORMAT}; reinstall the newer version"
        )
    if number < FORMAT and not may_upgrade:
        raise error(
            f"{what} has an older format: start the daemon once to upgrade it, which in a cluster waits for the "
            "other nodes. If you have no backup yet, make one with the previous version first"
        )
