"""Recognizes the database of the original CallFS server, which was written in Go."""

from collections.abc import Iterable

from callfs.metadata.interfaces import StoreUnusable

GO_TABLES = ("inodes", "single_use_links", "erasure_profiles")
"""A store that needs an upgrade may also have ``inodes``, but never the other two."""


class GoServerDatabase(StoreUnusable):
    """Raised instead of opening the Go server's database."""


def refuse_go_tables(tables: Iterable[str], database: str, setting: str) -> None:
    """
    Check that a database is not the Go server's.

    :param database: its description for the message.
    :param setting: the setting that selects it.
    :raises GoServerDatabase: it is.
    """
    found = set(tables).intersection(GO_TABLES)
    if "inodes" in found and len(found) > 1:
        raise GoServerDatabase(
            f"{database} belongs to the original CallFS server, which was written in Go, and was left unchanged. "
            f"To copy its files, keep that server running. Give this node its own {setting}, "
            "backend.localfs_root_path and listen addresses, and backend.s3_key_prefix if it uses S3. Start it, "
            "and run this command with that server's key and URL, adding -c with this node's configuration: "
            "CALLFS_IMPORT_API_KEY=KEY callfs import https://HOST:PORT/ /"
        )
