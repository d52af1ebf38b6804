-- Inodes, blobs, links and queues. Text compares bytewise (BINARY), and timestamps are microseconds since 1970.
-- ID columns have type ANY because an ID of 32 hex digits is stored as 16 raw bytes.

CREATE TABLE store (
    id        TEXT    NOT NULL PRIMARY KEY,
    -- A commit counter. It is also incremented after a failed commit, to overwrite any frames that commit left.
    settled   INTEGER NOT NULL DEFAULT 0,
    -- The ID of the unfinished import, if there is one.
    import_id TEXT
) STRICT;

-- Inodes are keyed by (parent, name). Paths are not stored, so moving a tree changes one row. Two inodes are their
-- own parents: the root, and the directory of removed trees, to which no path leads.
CREATE TABLE inodes (
    parent_id    ANY     NOT NULL REFERENCES inodes (id),
    name         TEXT    NOT NULL,
    id           ANY     NOT NULL UNIQUE,
    is_directory INTEGER NOT NULL,
    mode         INTEGER NOT NULL,
    owner        TEXT    NOT NULL,
    mtime        INTEGER NOT NULL,
    ctime        INTEGER NOT NULL,
    created_at   INTEGER NOT NULL,
    generation   INTEGER NOT NULL,
    content_type TEXT,
    content_id   ANY,
    -- Additional headers stored with the file, as a JSON object.
    headers      TEXT,
    -- A directory's foreign entry count: the children that have a different owner or foreign entries of their own.
    others       INTEGER NOT NULL DEFAULT 0,
    CHECK (is_directory = (content_id IS NULL)),
    PRIMARY KEY (parent_id, name)
) STRICT, WITHOUT ROWID;

-- Placements, so that a blob row stores one number instead of two strings. Positive numbers are nodes' local disks.
CREATE TABLE places (
    number      INTEGER PRIMARY KEY,
    kind        TEXT    NOT NULL,
    instance_id TEXT,
    CHECK ((kind = 'localfs') = (instance_id IS NOT NULL))
) STRICT;
CREATE UNIQUE INDEX places_by_instance ON places (instance_id) WHERE instance_id IS NOT NULL;
INSERT INTO places (number, kind) VALUES (-1, 's3'), (0, 'inline');

-- Role 0 is the primary copy, positive roles are replicas, and negative roles are shards. A blob ID identifies one
-- copy in one location.
CREATE TABLE blobs (
    inode_id ANY     NOT NULL REFERENCES inodes (id),
    role     INTEGER NOT NULL,
    blob_id  TEXT    NOT NULL UNIQUE,
    place    INTEGER NOT NULL REFERENCES places (number),
    size     INTEGER NOT NULL,
    sha256   BLOB    NOT NULL,
    -- The erasure coding parameters as a JSON object, or NULL if the content is not erasure-coded.
    layout   TEXT,
    PRIMARY KEY (inode_id, role)
) STRICT, WITHOUT ROWID;
CREATE INDEX blobs_by_place ON blobs (place, blob_id) WHERE place > 0;

-- Inline data, in a separate table that listings never read. The integer key makes inserts append to the table.
CREATE TABLE contents (
    number  INTEGER PRIMARY KEY,
    blob_id TEXT    NOT NULL UNIQUE,
    data    BLOB    NOT NULL
) STRICT;

CREATE TABLE links (
    token_hash BLOB    NOT NULL PRIMARY KEY,
    inode_id   ANY     NOT NULL REFERENCES inodes (id),
    created_by TEXT    NOT NULL,
    created_at INTEGER NOT NULL,
    expires_at INTEGER NOT NULL,
    used_at    INTEGER,
    -- What the link allows beyond a single download of a file, as a JSON object.
    terms      TEXT
) STRICT, WITHOUT ROWID;
CREATE INDEX links_by_inode ON links (inode_id);
CREATE INDEX links_by_expiry ON links (expires_at);
CREATE INDEX links_by_use ON links (used_at) WHERE used_at IS NOT NULL;

-- AUTOINCREMENT ensures that the ID of a deleted entry is never reused for another blob.
CREATE TABLE garbage (
    id            INTEGER PRIMARY KEY AUTOINCREMENT,
    blob_id       TEXT    NOT NULL UNIQUE,
    kind          TEXT    NOT NULL,
    instance_id   TEXT,
    size          INTEGER NOT NULL,
    sha256        BLOB    NOT NULL,
    not_before_at INTEGER NOT NULL
) STRICT;
CREATE INDEX garbage_by_place ON garbage (kind, instance_id, not_before_at, id);

CREATE TABLE condemned (
    blob_id      TEXT    NOT NULL PRIMARY KEY,
    condemned_at INTEGER NOT NULL
) STRICT, WITHOUT ROWID;

CREATE TABLE instances (
    id           TEXT    NOT NULL PRIMARY KEY,
    root_id      TEXT,
    api_endpoint TEXT    NOT NULL,
    last_seen_at INTEGER NOT NULL
) STRICT, WITHOUT ROWID;

-- The record table; see callfs/metadata/records.py.
CREATE TABLE records (key TEXT NOT NULL PRIMARY KEY, value BLOB NOT NULL) STRICT, WITHOUT ROWID;
