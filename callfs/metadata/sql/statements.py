"""
SQL statements that both SQLite and PostgreSQL accept, with ``?`` placeholders.

Dialect-specific SQL lives with each store: aggregating replicas into one column, comparing NULL, and passing sets.
The invariants are queries that find violations, and ``fsck`` runs them.
"""

from collections.abc import Callable

from callfs.model import FIRM_ID, HISTORY_ID, REMOVED_INODE_ID

# ruff: noqa: S608 -- statements are built only from constants and "?" placeholders


LINK = """SELECT token_hash, inode_id, created_by, created_at, expires_at, used_at, terms FROM links
    WHERE token_hash = ?"""
ALL_LINKS = """SELECT token_hash, inode_id, created_by, created_at, expires_at, used_at, terms FROM links
    WHERE (expires_at, token_hash) > (?, ?) ORDER BY expires_at, token_hash LIMIT ?"""
LINKS_OF = """SELECT token_hash, inode_id, created_by, created_at, expires_at, used_at, terms FROM links
    WHERE created_by = ? AND (expires_at, token_hash) > (?, ?) ORDER BY expires_at, token_hash LIMIT ?"""
LINKS_OF_INODE = """SELECT token_hash, inode_id, created_by, created_at, expires_at, used_at, terms FROM links
    WHERE inode_id = ? ORDER BY token_hash"""
RECORDS = "SELECT key, value FROM records WHERE key >= ? AND key < ? ORDER BY key LIMIT ?"
LAST_RECORDS = "SELECT key, value FROM records WHERE key >= ? AND key < ? ORDER BY key DESC LIMIT ?"
COUNT_RECORDS = "SELECT count(*) FROM records WHERE key >= ? AND key < ?"
DROP_RECORDS = "DELETE FROM records WHERE key >= ? AND key < ?"
CONDEMNED = """SELECT blob_id FROM condemned
    WHERE blob_id > ? AND condemned_at < ? ORDER BY blob_id LIMIT ?"""
INSTANCES = "SELECT id, root_id, api_endpoint, last_seen_at FROM instances ORDER BY id"
COUNT_INODES = "SELECT count(*) FILTER (WHERE NOT is_directory), count(*) FILTER (WHERE is_directory) FROM inodes"
SUM_OF_SIZES = "SELECT coalesce(sum(size), 0) FROM blobs WHERE role = 0"
COUNT_LINKS = "SELECT count(*) FROM links"
HAS_GARBAGE = "SELECT EXISTS (SELECT 1 FROM garbage)"
COUNT_GARBAGE = "SELECT count(*) FROM garbage"
ANY_CHILD = "SELECT 1 FROM inodes WHERE parent_id = ? AND name > '' LIMIT 1"
FOREIGN_ENTRIES = "SELECT count(*) FROM inodes WHERE parent_id = ? AND name > '' AND (owner <> ? OR others > 0)"
IS_EMPTY = """SELECT (SELECT count(*) FROM (SELECT 1 FROM inodes LIMIT 3) few) = 2
    AND NOT EXISTS (SELECT 1 FROM links) AND NOT EXISTS (SELECT 1 FROM garbage)
    AND NOT EXISTS (SELECT 1 FROM condemned) AND NOT EXISTS (SELECT 1 FROM instances)"""
"""An empty store has two inodes: the root and the directory of removed trees."""

OF_INODE = "inode_id = ?"
ADD_INODE = """INSERT INTO inodes (parent_id, name, is_directory, mode, owner, mtime, ctime, created_at, generation,
    content_type, content_id, headers, id) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)"""
CHANGE_INODE = """UPDATE inodes SET parent_id = ?, name = ?, is_directory = ?, mode = ?, owner = ?, mtime = ?,
    ctime = ?, created_at = ?, generation = ?, content_type = ?, content_id = ?, headers = ?
    WHERE id = ?"""
REMOVE_INODE = "DELETE FROM inodes WHERE id = ?"
ADD_LINK = """INSERT INTO links (token_hash, inode_id, created_by, created_at, expires_at, used_at, terms)
    VALUES (?, ?, ?, ?, ?, ?, ?)"""
USE_LINK = "UPDATE links SET used_at = ? WHERE token_hash = ?"
CHANGE_LINK = "UPDATE links SET used_at = ?, terms = ? WHERE token_hash = ?"
REMOVE_LINK = "DELETE FROM links WHERE token_hash = ?"
OLD_LINKS = """SELECT token_hash FROM links WHERE expires_at < ?
    UNION ALL SELECT token_hash FROM links WHERE used_at < ? AND expires_at >= ? LIMIT ?"""
ADD_CONDEMNED = "INSERT INTO condemned (blob_id, condemned_at) VALUES (?, ?) ON CONFLICT DO NOTHING"
FORGET_CONDEMNED = "DELETE FROM condemned WHERE condemned_at < ?"

UNFINISHED_IMPORT = "SELECT import_id FROM store"
MARK_IMPORT = "UPDATE store SET import_id = ?"
SET_STORE_ID = "UPDATE store SET id = ?, import_id = NULL"
ADD_GARBAGE = """INSERT INTO garbage (blob_id, kind, instance_id, size, sha256, not_before_at)
    VALUES (?, ?, ?, ?, ?, ?)"""
CLEAR_GARBAGE = "DELETE FROM garbage WHERE id IN (SELECT id FROM garbage ORDER BY id LIMIT ?)"
CLEAR_CONDEMNED = "DELETE FROM condemned WHERE blob_id IN (SELECT blob_id FROM condemned ORDER BY blob_id LIMIT ?)"
CLEAR_INSTANCES = "DELETE FROM instances"

DROP_GARBAGE_ON = "DELETE FROM garbage WHERE kind = ? AND instance_id = ?"
FORGET_INSTANCE = "DELETE FROM instances WHERE id = ?"


def delete_blobs(condition: str) -> str:
    """Return the statement that deletes the blob rows of the inodes matching ``condition`` on ``inode_id``."""
    return f"DELETE FROM blobs WHERE {condition}"


def delete_links(condition: str) -> str:
    """Return the statement that deletes the links matching ``condition`` on ``inode_id``."""
    return f"DELETE FROM links WHERE {condition}"


def removed_trees(removed: str) -> str:
    """
    Return a ``WITH`` clause that defines ``removed`` as all inodes that are waiting to be purged.

    :param removed: the ID of the directory of removed trees, as an SQL literal.
    """
    return f"""WITH RECURSIVE removed (id, is_directory) AS (
    SELECT id, is_directory FROM inodes WHERE parent_id = {removed} AND name > ''
    UNION ALL SELECT i.id, i.is_directory FROM removed JOIN inodes i ON i.parent_id = removed.id
    WHERE removed.is_directory)"""


def invariants(id_literal: Callable[[str], str], as_text: Callable[[str], str]) -> tuple[tuple[str, str], ...]:
    """
    Return a message template and a query for violations of each invariant that CallFS relies on.

    :param id_literal: returns an inode ID as an SQL literal.
    :param as_text: returns an SQL expression that renders an ID or hash column as text.
    """
    removed, uncounted = id_literal(REMOVED_INODE_ID), map(id_literal, (REMOVED_INODE_ID, HISTORY_ID, FIRM_ID))

    def with_parent(condition: str) -> str:
        """Select inodes by their parent ``p``, with one lookup per directory instead of one per inode."""
        return f"""SELECT {as_text("i.id")} FROM inodes i WHERE i.parent_id IN (
        SELECT d.parent_id FROM (SELECT DISTINCT parent_id FROM inodes) d
        LEFT JOIN inodes p ON p.id = d.parent_id WHERE {condition})"""

    return (
        (
            "the parent of the inode {} is missing",
            with_parent("p.id IS NULL"),
        ),
        (
            "the parent of the inode {} is a file",
            with_parent("NOT p.is_directory"),
        ),
        (
            "the inode {} can't be reached from the root",
            f"""WITH RECURSIVE tree (id) AS (SELECT id FROM inodes WHERE parent_id = id UNION ALL
            SELECT i.id FROM tree JOIN inodes i ON i.parent_id = tree.id AND i.name > '' WHERE i.is_directory)
            SELECT {as_text("i.id")} FROM inodes i
            WHERE i.parent_id IN (SELECT parent_id FROM inodes GROUP BY parent_id EXCEPT SELECT id FROM tree)
            UNION SELECT {as_text("i.id")} FROM inodes i WHERE i.name = '' AND i.parent_id <> i.id""",
        ),
        (
            "the count of foreign entries in the directory {} is wrong",
            # Counts are computed only at the end of an import, and are not maintained while a tree is purged.
            f"""{removed_trees(removed)}
            SELECT {as_text("d.id")} FROM inodes d LEFT JOIN removed r ON r.id = d.id
            WHERE (SELECT import_id FROM store) IS NULL AND d.is_directory AND r.id IS NULL
            AND d.id NOT IN ({", ".join(uncounted)}) AND d.others <> (SELECT count(*) FROM inodes c
            WHERE c.parent_id = d.id AND c.name > '' AND (c.owner <> d.owner OR c.others > 0))""",
        ),
        (
            "the file {} has no blob",
            f"""SELECT {as_text("i.id")} FROM inodes i LEFT JOIN blobs b ON b.inode_id = i.id AND b.role = 0
            WHERE NOT i.is_directory AND b.blob_id IS NULL""",
        ),
        (
            "the directory {} has a blob",
            f"""SELECT {as_text("i.id")} FROM inodes i
            WHERE i.is_directory AND EXISTS (SELECT 1 FROM blobs b WHERE b.inode_id = i.id)""",
        ),
        (
            "the blob {} belongs to no file",
            "SELECT b.blob_id FROM blobs b WHERE NOT EXISTS (SELECT 1 FROM inodes i WHERE i.id = b.inode_id)",
        ),
        (
            "the blob {} is a shard of content that isn't erasure-coded",
            """SELECT s.blob_id FROM blobs s WHERE s.role < 0 AND NOT EXISTS (
            SELECT 1 FROM blobs b WHERE b.inode_id = s.inode_id AND b.role = 0 AND b.layout IS NOT NULL)""",
        ),
        (
            "the blob {} is referenced and queued as garbage",
            "SELECT b.blob_id FROM blobs b JOIN garbage g ON g.blob_id = b.blob_id",
        ),
        (
            "the link {} belongs to no file",
            f"""SELECT {as_text("l.token_hash")} FROM links l LEFT JOIN inodes i ON i.id = l.inode_id
            AND (l.terms IS NOT NULL OR NOT i.is_directory) WHERE i.id IS NULL""",
        ),
        ("{}", "SELECT 'the root is missing' WHERE (SELECT count(*) FROM inodes WHERE parent_id = id) <> 2"),
    )


_STORED_SIZE = """CASE WHEN length(b.blob_id) = 26 AND substr(b.blob_id, 1, 1) <> '0'
    THEN 56 + b.size + 16 * (b.size / 16384 + 1) ELSE b.size END"""
"""The size of the inline content of blob ``b``; see :attr:`callfs.model.BlobRef.metadata_bytes`."""


def invariants_of_contents(
    is_inline: str, is_coded: str, as_text: Callable[[str], str]
) -> tuple[tuple[str, str], ...]:
    """
    Like :func:`invariants`, but for inline content and shard checksums.

    :param is_inline: the SQL condition that blob ``b`` is inline.
    :param is_coded: the SQL condition that blob ``b`` is erasure-coded.
    :param as_text: see :func:`invariants`.
    """
    return (
        (
            "the inline content of the file {} is missing from the metadata store",
            f"""SELECT {as_text("b.inode_id")} FROM blobs b LEFT JOIN contents c ON c.blob_id = b.blob_id
            WHERE {is_inline} AND (c.blob_id IS NULL OR length(c.data) <> {_STORED_SIZE})""",
        ),
        (
            "the shard checksums of the file {} are missing from the metadata store",
            f"""SELECT {as_text("b.inode_id")} FROM blobs b LEFT JOIN contents c ON c.blob_id = b.blob_id
            WHERE {is_coded} AND c.blob_id IS NULL""",
        ),
        (
            "the inline data {} in the metadata store belongs to no file",
            f"""SELECT c.blob_id FROM contents c
            LEFT JOIN blobs b ON b.blob_id = c.blob_id AND ({is_inline} OR {is_coded}) WHERE b.blob_id IS NULL""",
        ),
    )
