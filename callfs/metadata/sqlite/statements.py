"""
SQLite-specific statements that read and modify inodes and blobs.

A path is resolved from the root down, one segment at a time. An inode's path
is found by following its parents up to the root.
"""

from callfs.metadata.selections import Selection
from callfs.metadata.sql.indexes import conditions, index_of
from callfs.metadata.sql.search import IS_CLOSED
from callfs.metadata.sql.statements import invariants as shared_invariants
from callfs.metadata.sql.statements import invariants_of_contents, removed_trees
from callfs.model import DIRECTORY_MODE, ROOT_USER
from callfs.permissions import OTHERS_MAY_READ

# ruff: noqa: S608 -- statements are built only from constants and "?" placeholders

MAX_JOINED_SEGMENTS = 12
"""The maximum number of path segments resolved per statement. It is small enough to keep query planning cheap."""

_INLINE_PLACE = 0
"""The number in the ``places`` table for inline content."""
_OTHER_BLOBS = f"""CASE WHEN b.place = {_INLINE_PLACE} THEN '[]' WHEN b.layout IS NULL
    THEN (SELECT json_group_array(json_array(r.role, r.blob_id, q.kind, q.instance_id))
    FROM blobs r JOIN places q ON q.number = r.place WHERE r.inode_id = b.inode_id AND r.role > 0)
    ELSE (SELECT json_group_array(json_array(r.role, r.blob_id, q.kind, q.instance_id, r.size, hex(r.sha256)))
    FROM blobs r JOIN places q ON q.number = r.place WHERE r.inode_id = b.inode_id AND r.role < 0) END"""
INODE_COLUMNS = f"""i.id, i.parent_id, i.name, i.is_directory, i.mode, i.owner, i.mtime, i.ctime, i.created_at,
    i.generation, i.content_type, i.content_id, b.blob_id, b.size, b.sha256, p.kind, p.instance_id,
    {_OTHER_BLOBS}, i.headers, b.layout"""
"""The columns that ``rows.inode_from_row`` expects."""
_REMOVED = f"x'{'f' * 32}'"
ERASURE_PLACE = -2
"""The number in the ``places`` table for erasure-coded content. Each shard has its own placement."""
_INLINE_DATA_PLACES = f"({_INLINE_PLACE}, {ERASURE_PLACE})"
"""The placements of blobs that have a row in ``contents`` instead of data on a backend."""
_MAX_ROWID = (1 << 63) - 1
_BLOB = "LEFT JOIN blobs b ON b.inode_id = i.id AND b.role = 0 LEFT JOIN places p ON p.number = b.place"
_CONTENT = f"CASE WHEN b.place = {_INLINE_PLACE} THEN (SELECT data FROM contents WHERE blob_id = b.blob_id) END"


def _inodes(rest: str, source: str = "inodes i") -> str:
    return f"SELECT {INODE_COLUMNS} FROM {source} {_BLOB} {rest}"


def including_content(query: str) -> str:
    """Return a query for inodes whose last column is the inline content, or ``NULL`` if there is none."""
    return query.replace(" FROM inodes ", f", {_CONTENT} FROM inodes ", 1)


def by_names(count: int) -> str:
    """Return the query that resolves ``count`` segments. Parameters: the starting inode's ID, then the segments."""
    aliases = [f"a{number}" for number in range(count - 1)]
    source = " CROSS JOIN ".join(f"inodes {table}" for table in [*aliases, "i"])
    steps = zip([*aliases, "i"], ["?", *(f"{table}.id" for table in aliases)], strict=True)
    # Parameters are bound in textual order: the ID, then each segment.
    where = " AND ".join(f"{table}.parent_id = {parent} AND {table}.name = ?" for table, parent in steps)
    return _inodes(f"WHERE {where}", source)


def visible_by_names(count: int) -> str:
    """
    Like :func:`by_names`, but require that a user can access all intermediate directories.

    The user is the last parameter. ``count`` must be greater than 1.
    """
    user = f"?{count + 2}"
    accessible = " AND ".join(
        f"(a{number}.mode & {OTHERS_MAY_READ} OR a{number}.owner = {user})" for number in range(count - 1)
    )
    return f"{by_names(count)} AND {accessible}"


DIRECTORY_COLUMNS = ("id", "parent_id", "mode", "owner", "mtime", "ctime", "created_at", "generation", "headers")


def with_ancestors(count: int) -> str:
    """Like :func:`by_names`, but append the :data:`DIRECTORY_COLUMNS` of each ancestor, starting with the first."""
    ancestors = [f"a{number}" for number in range(count)]
    columns = ", ".join(f"{table}.{column}" for table in ancestors for column in DIRECTORY_COLUMNS)
    source = " CROSS JOIN ".join(f"inodes {table}" for table in [*ancestors, "i"])
    steps = zip([*ancestors[1:], "i"], ancestors, strict=True)
    where = " AND ".join(f"{table}.parent_id = {parent}.id AND {table}.name = ?" for table, parent in steps)
    return f"SELECT {INODE_COLUMNS}, {columns} FROM {source} {_BLOB} WHERE a0.id = ? AND {where}"


def batch_lookup(count: int) -> str:
    """Return the query that looks up ``count`` entries. Parameters per entry: a tag number, parent ID and name."""
    values = ", ".join(["(?, ?, ?)"] * count)
    return f"""WITH w (number, parent_id, name) AS (VALUES {values}) SELECT {INODE_COLUMNS}, w.number FROM w
    CROSS JOIN inodes i ON i.parent_id = w.parent_id AND i.name = w.name {_BLOB}"""


SELECTIONS = conditions("x'{}'".format, "instr")


def selected(selection: Selection, has_owner: bool) -> str:
    """Return the query for a selection. Its parameters are the owner, if it has one, and the limit."""
    of_owner = "AND owner = ?" if has_owner else ""
    source = f"inodes i INDEXED BY {index_of(selection)}"
    return _inodes(f"WHERE {SELECTIONS[selection]} {of_owner} LIMIT ?", source)


BY_ID = _inodes("WHERE i.id = ?")
BY_NAME = by_names(1)
CHILDREN = _inodes("WHERE i.parent_id = ? AND i.name > ? ORDER BY i.parent_id, i.name LIMIT ?")
NAMED_CHILDREN = _inodes("WHERE i.parent_id = ? AND i.name IN (SELECT w.value FROM json_each(?) w)")
NAMES = f"""SELECT group_concat(name, '/'), group_concat(name || '/'
    || CASE typeof(id) WHEN 'blob' THEN lower(hex(id)) ELSE id END || '/' || {IS_CLOSED}, '/')
    FILTER (WHERE is_directory) FROM inodes WHERE parent_id = ?2 AND name > ?3 AND name <= coalesce(
    (SELECT name FROM inodes WHERE parent_id = ?2 AND name > ?3 ORDER BY name LIMIT 1 OFFSET ?4 - 1), x'')"""
"""
Returns ``sql.search.Names``. The rows come in the order of the primary key.

All text sorts before a blob. A subquery with a limit would copy each row.
"""
ENTRIES = """SELECT id, is_directory FROM inodes WHERE parent_id = ? AND name > ''
    ORDER BY parent_id, name LIMIT ?"""
PARENT = "SELECT parent_id, name FROM inodes WHERE id = ?"

BLOBS = f"""SELECT b.blob_id, b.size, b.sha256, p.kind, p.instance_id, b.inode_id FROM blobs b
    JOIN places p ON p.number = b.place WHERE b.blob_id > ? AND b.place <> {ERASURE_PLACE}
    ORDER BY b.blob_id LIMIT ?"""
BLOBS_WITH_CONTENT = f"""SELECT b.blob_id, b.sha256, CASE WHEN length(c.data) = b.size THEN c.data END, b.size,
    b.place FROM blobs b LEFT JOIN contents c ON b.place = {_INLINE_PLACE} AND c.blob_id = b.blob_id
    WHERE b.blob_id > ? AND b.place <> {ERASURE_PLACE} ORDER BY b.blob_id LIMIT ?"""
BLOBS_ON = """SELECT b.blob_id, b.size, b.sha256, p.kind, p.instance_id, b.inode_id FROM places p
    CROSS JOIN blobs b ON b.place = p.number AND b.place > 0
    WHERE p.instance_id = ? AND b.blob_id > ? ORDER BY b.blob_id LIMIT ?"""
NAMED_BLOBS = f"""SELECT blob_id FROM json_each(?1) w
    JOIN blobs n ON n.blob_id = w.value AND n.place <> {ERASURE_PLACE}
    UNION SELECT blob_id FROM json_each(?1) w JOIN garbage g ON g.blob_id = w.value WHERE ?2"""
INODE_OF_BLOB = "SELECT inode_id FROM blobs WHERE blob_id = ?"
COPIES_ON = """SELECT 1 FROM places p CROSS JOIN blobs b ON b.place = p.number AND b.place > 0
    WHERE p.instance_id = ? LIMIT 1"""

PLACES = "SELECT kind, instance_id, number FROM places"
BLOB_PLACES = f"{PLACES} WHERE number <> {ERASURE_PLACE}"
ADD_PLACE = "INSERT INTO places (number, kind, instance_id) VALUES (?, ?, ?) RETURNING number"
"""If the number is NULL, SQLite assigns the next one."""

GET_FOREIGN_COUNT = "SELECT others FROM inodes WHERE id = ?"
SET_FOREIGN_COUNT = "UPDATE inodes SET others = ? WHERE id = ?"
DETACH = "UPDATE inodes SET parent_id = ?, name = ? WHERE id = ?"
ADD_TOP = f"""INSERT INTO inodes (parent_id, name, id, is_directory, mode, owner, mtime, ctime, created_at,
    generation) VALUES (?1, '', ?1, 1, {DIRECTORY_MODE}, '{ROOT_USER}', 0, 0, 0, 1)"""
"""Inserts the root or the directory of removed trees."""
UPDATE_ATTRIBUTES = """UPDATE inodes SET mode = ?, owner = ?, mtime = ?, ctime = ?, generation = ?,
    content_type = ?, content_id = ?, headers = ? WHERE id = ?"""
"""Like ``sql.CHANGE_INODE``, but leaves the parent and name unchanged, so that the row does not move."""
TOUCH_DIRECTORY = "UPDATE inodes SET mtime = ?, ctime = ?, generation = generation + 1 WHERE id = ?"

ADD_BLOB = "INSERT INTO blobs (inode_id, role, blob_id, place, size, sha256, layout) VALUES (?, ?, ?, ?, ?, ?, ?)"
REPLACE_ONLY_COPY = """UPDATE blobs SET blob_id = ?, place = ?, size = ?, sha256 = ?
    WHERE inode_id = ? AND role = 0"""

SET_RECORD = "INSERT OR REPLACE INTO records (key, value) VALUES (?, ?)"
# Trimming all characters but the slash leaves the group. Its keys sort before its name with "0" for the last slash.
_FIRST_GROUP = """SELECT rtrim(key, replace(key, '/', '')) FROM records
    WHERE key >= {} AND key < :end ORDER BY key LIMIT 1"""
RECORD_GROUPS = f"""WITH RECURSIVE found (name) AS (SELECT ({_FIRST_GROUP.format(":start")}) UNION ALL
    SELECT ({_FIRST_GROUP.format("substr(name, 1, length(name) - 1) || '0'")}) FROM found WHERE name IS NOT NULL)
    SELECT name FROM found WHERE name IS NOT NULL ORDER BY name"""
DELETE_RECORD = "DELETE FROM records WHERE key = ?"

CONTENT = "SELECT data FROM contents WHERE blob_id = ?"
CONTENTS = "SELECT c.blob_id, c.data FROM json_each(?) w CROSS JOIN contents c ON c.blob_id = w.value"
INLINE_CONTENTS = f"""SELECT b.blob_id, b.sha256, c.data FROM blobs b LEFT JOIN contents c ON c.blob_id = b.blob_id
    WHERE b.place = {_INLINE_PLACE}"""
ADD_CONTENT = "INSERT INTO contents (blob_id, data) VALUES (?, ?)"
DROP_CONTENT = "DELETE FROM contents WHERE blob_id = ?"

WITHOUT_REMOVED = f"""{removed_trees(_REMOVED)},
    links AS (SELECT * FROM main.links WHERE inode_id NOT IN (SELECT id FROM removed)),
    garbage AS (SELECT * FROM main.garbage UNION ALL
    SELECT {_MAX_ROWID}, b.blob_id, p.kind, p.instance_id, b.size, b.sha256, 0
    FROM removed CROSS JOIN blobs b ON b.inode_id = removed.id JOIN places p ON p.number = b.place
    WHERE b.place NOT IN {_INLINE_DATA_PLACES})"""
"""
A ``WITH`` clause that presents the queues as they will be once all removed trees are purged.

It shadows the real tables. Blobs in removed trees appear as garbage that can be deleted immediately.
"""


def drop_contents(condition: str) -> str:
    """
    Return the statement that deletes the inline data of some inodes. Run it before deleting their blob rows.

    :param condition: an SQL condition on ``inode_id``.
    """
    return f"""DELETE FROM contents
    WHERE blob_id IN (SELECT blob_id FROM blobs WHERE {condition} AND place IN {_INLINE_DATA_PLACES})"""


def invariants() -> tuple[tuple[str, str], ...]:
    """Return a message template and a query for violations of each invariant that CallFS relies on."""
    as_text = "hex({})".format
    return (
        *shared_invariants("x'{}'".format, as_text),
        *invariants_of_contents(f"b.place = {_INLINE_PLACE}", f"b.place = {ERASURE_PLACE}", as_text),
    )
