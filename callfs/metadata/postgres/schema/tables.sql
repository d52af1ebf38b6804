-- The tables of a new store. Text is compared bytewise (COLLATE "C") regardless of the database's collation, so that a range of
-- names is an index range. Timestamps are microseconds since 1970.

-- The highest number is the format of the store.
CREATE TABLE callfs_migrations (number integer PRIMARY KEY, applied_at timestamptz DEFAULT now());

CREATE TABLE callfs_fs_store (
    id        text COLLATE "C" PRIMARY KEY,
    -- The ID of the unfinished import into this store, if any.
    import_id text
);

-- An inode is addressed by (parent, name). No path is stored, so moving a tree changes one row. Two inodes are their own
-- parents: the root, and the directory of removed trees, which no path reaches.
CREATE TABLE callfs_fs_tree (
    parent_id    uuid    NOT NULL CONSTRAINT callfs_inodes_parent REFERENCES callfs_fs_tree (id),
    id           uuid    NOT NULL CONSTRAINT callfs_inodes_id PRIMARY KEY,
    mtime        bigint  NOT NULL,
    ctime        bigint  NOT NULL,
    created_at   bigint  NOT NULL,
    generation   bigint  NOT NULL,
    mode         integer NOT NULL,
    -- Directories only: the number of direct children that have a different owner or contain such entries themselves.
    others       integer NOT NULL DEFAULT 0,
    is_directory boolean NOT NULL,
    name         text COLLATE "C" NOT NULL,
    owner        text    NOT NULL,
    content_id   uuid,
    content_type text,
    -- Additional headers stored with the file, as a JSON object.
    headers      text,
    CHECK (is_directory = (content_id IS NULL))
);
-- The predicate is always true. It keeps a directory move and the creation of entries in that directory from blocking each
-- other: a foreign key could reference a non-partial unique index, so row locks would treat its columns as key columns. The
-- predicate is on parent_id so that every search by parent implies it, including the foreign key's own check.
CREATE UNIQUE INDEX callfs_inodes_name ON callfs_fs_tree (parent_id, name) WHERE parent_id IS NOT NULL;
INSERT INTO callfs_fs_tree (parent_id, id, mtime, ctime, created_at, generation, mode, is_directory, name, owner)
SELECT id, id, 0, 0, 0, 1, 493, true, '', 'root' FROM unnest(ARRAY[repeat('0', 32), repeat('f', 32)]::uuid[]) id;

-- Role 0 is the primary copy, roles 1 and up are replicas, and negative roles are shards. A blob ID identifies one copy in one
-- location. There is no foreign key to inodes: rows are inserted and deleted under their inode's row lock, and the check would
-- only slow down large removals.
CREATE TABLE callfs_fs_blobs (
    inode_id    uuid    NOT NULL,
    size        bigint  NOT NULL,
    role        integer NOT NULL,
    blob_id     text COLLATE "C" NOT NULL CONSTRAINT callfs_blobs_id UNIQUE,
    kind        text    NOT NULL,
    instance_id text COLLATE "C",
    sha256      bytea   NOT NULL,
    -- Erasure-coded content only: the shard layout, as a JSON object.
    layout      text,
    CHECK ((kind = 'localfs') = (instance_id IS NOT NULL)),
    CONSTRAINT callfs_blobs_role PRIMARY KEY (inode_id, role)
);
CREATE INDEX callfs_blobs_by_instance ON callfs_fs_blobs (instance_id, blob_id) WHERE instance_id IS NOT NULL;

-- Inline content of small files, in a table that listings never read. The content is often already compressed, and is
-- replaced whenever a file is overwritten.
CREATE TABLE callfs_fs_contents (
    blob_id text COLLATE "C" CONSTRAINT callfs_contents_id PRIMARY KEY,
    data    bytea NOT NULL
) WITH (autovacuum_vacuum_scale_factor = 0.02, toast.autovacuum_vacuum_scale_factor = 0.02);
ALTER TABLE callfs_fs_contents ALTER COLUMN data SET STORAGE EXTERNAL;

CREATE TABLE callfs_fs_links (
    inode_id   uuid   NOT NULL CONSTRAINT callfs_links_inode REFERENCES callfs_fs_tree (id),
    created_at bigint NOT NULL,
    expires_at bigint NOT NULL,
    used_at    bigint,
    token_hash bytea  NOT NULL CONSTRAINT callfs_links_hash PRIMARY KEY,
    created_by text   NOT NULL,
    -- The terms beyond a single download of a file, as a JSON object.
    terms      text
);
CREATE INDEX callfs_links_by_inode ON callfs_fs_links (inode_id);
CREATE INDEX callfs_links_by_expiry ON callfs_fs_links (expires_at);
CREATE INDEX callfs_links_by_use ON callfs_fs_links (used_at) WHERE used_at IS NOT NULL;

-- Identity values are never reused, so the ID of a dropped entry can never refer to another blob.
CREATE TABLE callfs_fs_garbage (
    id            bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    blob_id       text COLLATE "C" NOT NULL CONSTRAINT garbage_blob UNIQUE,
    kind          text   NOT NULL,
    instance_id   text COLLATE "C",
    size          bigint NOT NULL,
    sha256        bytea  NOT NULL,
    not_before_at bigint NOT NULL
);
CREATE INDEX garbage_by_place ON callfs_fs_garbage (kind, instance_id, not_before_at, id);

CREATE TABLE callfs_fs_condemned (
    blob_id      text COLLATE "C" PRIMARY KEY,
    condemned_at bigint NOT NULL
);

CREATE TABLE callfs_fs_instances (
    id           text COLLATE "C" CONSTRAINT instances_id PRIMARY KEY,
    root_id      text,
    api_endpoint text   NOT NULL,
    last_seen_at bigint NOT NULL
);

-- Each command's transaction writes one row, so that the outcome of a COMMIT whose response was lost can be looked up.
-- A row without a result was inserted by such a lookup: the transaction with this ID did not commit and no longer can.
CREATE TABLE callfs_fs_outcomes (
    id     bytea CONSTRAINT applied_commands_id PRIMARY KEY,
    at     timestamptz NOT NULL DEFAULT now(),
    result bytea
);
CREATE INDEX applied_commands_by_age ON callfs_fs_outcomes (at);

-- A scan for the first key of a range passes the index entries of deleted rows, so vacuum removes them early.
CREATE TABLE callfs_fs_records (
    key   text COLLATE "C" CONSTRAINT callfs_records_key PRIMARY KEY,
    value bytea NOT NULL
) WITH (autovacuum_vacuum_scale_factor = 0.02, autovacuum_vacuum_threshold = 1000);

-- The changes that wait for their position in the feed. Rows are deleted soon after they are inserted, so vacuum does not wait
-- for a share of the table to be dead.
CREATE TABLE callfs_fs_pending_changes (
    number bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    value  bytea NOT NULL
) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000);

ANALYZE callfs_fs_tree, callfs_fs_blobs, callfs_fs_links;
