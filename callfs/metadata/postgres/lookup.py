"""
Inode lookups in the PostgreSQL store: by path (down from the root) or by ID (up to the root).

Each lookup is a single statement and therefore sees one consistent snapshot, even if it covers two paths.
"""

from collections.abc import Sequence
from typing import Any

from callfs import paths
from callfs.metadata.interfaces import StoredFile
from callfs.metadata.postgres.connection import Connection, Row
from callfs.metadata.sql.rows import INLINE_KIND, inode_from_row
from callfs.model import REMOVED_INODE_ID, ROOT_INODE_ID, Inode, Principal
from callfs.permissions import OTHERS_MAY_READ

# ruff: noqa: S608 -- statements are built only from constants


COLUMNS = """i.id, i.parent_id, i.name, i.is_directory, i.mode, i.owner, i.mtime, i.ctime, i.created_at,
    i.generation, i.content_type, i.content_id, b.blob_id, b.size, b.sha256, b.kind, b.instance_id,
    CASE WHEN b.layout IS NULL
    THEN (SELECT coalesce(json_agg(json_build_array(r.role, r.blob_id, r.kind, r.instance_id))::text, '[]')
    FROM callfs_fs_blobs r WHERE r.inode_id = b.inode_id AND r.role > 0)
    ELSE (SELECT coalesce(json_agg(json_build_array(
    r.role, r.blob_id, r.kind, r.instance_id, r.size, encode(r.sha256, 'hex')))::text, '[]')
    FROM callfs_fs_blobs r WHERE r.inode_id = b.inode_id AND r.role < 0) END, i.headers, b.layout"""
"""The columns that ``sql.rows.inode_from_row`` expects, from inodes ``i`` joined with :data:`BLOB`."""
# A subquery with a limit runs once per inode. With a plain join, stale statistics (as in a store that was just
# filled) can make the planner scan all blobs.
BLOB = """LEFT JOIN LATERAL (SELECT * FROM callfs_fs_blobs f
    WHERE f.inode_id = i.id AND f.role = 0 AND NOT i.is_directory LIMIT 1) b ON true"""

# One join per path segment would be planned again on each connection, which takes up to 40 ms for a dozen joins.
# The subquery has a limit for the same reason as above.
_DOWN = """WITH RECURSIVE way AS (
    SELECT i.*, 0 AS depth, w.number FROM callfs_fs_tree i CROSS JOIN (VALUES {numbers}) w (number)
    WHERE i.id = {top}
    UNION ALL SELECT i.*, way.depth + 1, way.number FROM way
    CROSS JOIN LATERAL (SELECT * FROM callfs_fs_tree c
        WHERE c.parent_id = way.id AND c.name = ({names})[way.depth + 1] LIMIT 1) i)"""
_ROOT = f"'{ROOT_INODE_ID}'"
DOWN = _DOWN.format(top=_ROOT, numbers="(0)", names="%s::text[]")
"""A query prefix whose CTE ``way`` holds the existing inodes of a path (given as segments) and its ancestors."""
DOWN_FROM = _DOWN.format(top="%s", numbers="(0)", names="%s::text[]")
"""Like :data:`DOWN`, but starting at the inode whose ID is the first parameter instead of the root."""
DOWN_BOTH = _DOWN.format(
    top=_ROOT, numbers="(0), (1)", names="CASE way.number WHEN 0 THEN %s::text[] ELSE %s::text[] END"
)
"""Like :data:`DOWN`, but for two paths, which the ``number`` column distinguishes."""
UP = f"""WITH RECURSIVE way AS (SELECT i.*, 0 AS depth FROM callfs_fs_tree i WHERE i.id = %s
    UNION ALL SELECT i.*, way.depth + 1 FROM way
    CROSS JOIN LATERAL (SELECT * FROM callfs_fs_tree p WHERE p.id = way.parent_id LIMIT 1) i
    WHERE way.parent_id <> way.id AND way.depth < {paths.MAX_ANCESTOR_DEPTH})"""
"""A query prefix whose CTE ``way`` holds the inode with a given ID and its ancestors."""

# The last parameter is a user who must have access to all ancestor directories, or NULL to skip the check.
_AT_PATH = f"""FROM way i {BLOB} WHERE i.depth = %s AND NOT EXISTS (
    SELECT 1 FROM way a WHERE a.depth < i.depth AND a.mode & {OTHERS_MAY_READ} = 0 AND a.owner <> %s::text)"""
BY_PATH = f"{DOWN} SELECT {COLUMNS} {_AT_PATH}"
WITH_CONTENT = f"""{DOWN} SELECT {COLUMNS}, CASE b.kind WHEN '{INLINE_KIND}' THEN (
    SELECT c.data FROM callfs_fs_contents c WHERE c.blob_id = b.blob_id) END {_AT_PATH}"""
CONTENT = "SELECT data FROM callfs_fs_contents WHERE blob_id = %s"
CHAIN = f"{DOWN} SELECT {COLUMNS}, i.others, i.number FROM way i {BLOB} ORDER BY i.number, i.depth"
CHAINS = f"{DOWN_BOTH} SELECT {COLUMNS}, i.others, i.number FROM way i {BLOB} ORDER BY i.number, i.depth"
_WITHOUT_ANCESTOR_HEADERS = COLUMNS.replace("i.headers", "CASE i.depth WHEN 0 THEN i.headers END")
BY_ID = f"{UP} SELECT {_WITHOUT_ANCESTOR_HEADERS}, i.depth FROM way i {BLOB}"
BY_BLOB = BY_ID.replace("i.id = %s", "i.id = (SELECT inode_id FROM callfs_fs_blobs WHERE blob_id = %s)", 1)
# The ancestor chains are followed in parallel, and only as far as the limit consumes rows.
ANCESTORS = f"""WITH RECURSIVE above AS (
    SELECT id, parent_id, name FROM callfs_fs_tree WHERE id = ANY(%s::uuid[])
    UNION SELECT i.id, i.parent_id, i.name FROM above
    CROSS JOIN LATERAL (SELECT * FROM callfs_fs_tree p WHERE p.id = above.parent_id LIMIT 1) i)
    SELECT id, parent_id, name FROM above LIMIT {32 * paths.MAX_ANCESTOR_DEPTH}"""


def path_segments(path: str) -> list[str]:
    """Return the segments of ``path``, starting below the root."""
    return [] if path == paths.ROOT else path.split("/")[1:]


def get(connection: Connection, path: str, seen_by: Principal | None = None) -> Inode | None:
    """Return the inode at ``path``, or ``None`` if it is missing or the principal cannot access an ancestor."""
    row = connection.execute(BY_PATH, _path_parameters(path, seen_by)).fetchone()
    return None if row is None else inode_from_row(row, path)


def get_with_content(connection: Connection, path: str, seen_by: Principal | None) -> StoredFile | None:
    """Like :func:`get`, but also return the file's inline content from the same snapshot."""
    row = connection.execute(WITH_CONTENT, _path_parameters(path, seen_by), binary=True).fetchone()
    return None if row is None else StoredFile(inode_from_row(row, path), row[-1])


def _path_parameters(path: str, seen_by: Principal | None) -> tuple[Any, ...]:
    names = path_segments(path)
    return names, len(names), None if seen_by is None else seen_by.user


def get_content(connection: Connection, blob_id: str) -> bytes | None:
    """Return the content of a blob that is stored in this database."""
    row = connection.execute(CONTENT, (blob_id,), binary=True).fetchone()
    return None if row is None else row[0]


def get_chain(connection: Connection, path: str) -> Sequence[Inode]:
    """Return the inodes that exist for ``path`` and its ancestors, root first."""
    return chain_from_rows(connection.execute(CHAIN, (path_segments(path),)).fetchall())


def chain_from_rows(rows: Sequence[Row]) -> list[Inode]:
    """Return the inodes for rows that are ordered from the root down."""
    chain = [inode_from_row(rows[0], paths.ROOT)]
    for row in rows[1:]:
        chain.append(inode_from_row(row, paths.join(chain[-1].path, row[2])))
    return chain


def get_by_id(connection: Connection, inode_id: str) -> Inode | None:
    """Return the inode with this ID, or ``None`` if it does not exist or is in a removed tree."""
    return _inode_from_ancestors(connection.execute(BY_ID, (inode_id,)).fetchall())


def get_by_blob(connection: Connection, blob_id: str) -> Inode | None:
    """Return the file that references this blob."""
    return _inode_from_ancestors(connection.execute(BY_BLOB, (blob_id,)).fetchall())


def _inode_from_ancestors(rows: list[tuple[Any, ...]]) -> Inode | None:
    rows.sort(key=lambda row: int(row[-1]))
    if not rows or rows[-1][0] == REMOVED_INODE_ID:
        return None
    from_root = rows[-1][0] == ROOT_INODE_ID
    names = [row[2] for row in reversed(rows[:-1] if from_root else rows)]
    return inode_from_row(rows[0], paths.from_names(names, from_root))


def paths_of(connection: Connection, inode_ids: Sequence[str]) -> dict[str, str]:
    """Return the paths of inodes by ID, omitting those in removed trees. Overlong paths keep only their end."""
    rows = connection.execute(ANCESTORS, (list(inode_ids),)).fetchall()
    ancestors = {inode_id: (parent_id, name) for inode_id, parent_id, name in rows}
    ancestors.pop(ROOT_INODE_ID, None)
    found = {}
    for inode_id in inode_ids:
        names: list[str] = []
        at = inode_id
        while at in ancestors and at != REMOVED_INODE_ID and len(names) < paths.MAX_ANCESTOR_DEPTH:
            at, name = ancestors[at]
            names.append(name)
        if at != REMOVED_INODE_ID:
            found[inode_id] = paths.shortened(paths.from_names(names[::-1], at == ROOT_INODE_ID))
    return found
