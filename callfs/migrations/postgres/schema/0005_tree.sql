-- An inode is addressed by (parent, name). No path is stored, so moving a tree changes one row. Two inodes are their own
-- parents: the root, and the directory of removed trees, which no path reaches. IDs are 16 bytes.
--
-- All tables are renamed. A daemon of an older version that is still running then gets an error for every query, instead of
-- results from tables whose meaning has changed.

SET LOCAL enable_seqscan = on;
SET LOCAL enable_bitmapscan = on;
SET LOCAL enable_hashjoin = on;
SET LOCAL enable_mergejoin = on;
SET LOCAL work_mem = '64MB';
SET LOCAL maintenance_work_mem = '256MB';
SET LOCAL client_min_messages = notice;

ALTER TABLE store RENAME TO callfs_store;
ALTER TABLE garbage RENAME TO callfs_garbage;
ALTER TABLE condemned RENAME TO callfs_condemned;
ALTER TABLE instances RENAME TO callfs_instances;
ALTER TABLE applied_commands RENAME TO callfs_applied_commands;

-- Reports the progress of the upgrade. Called once per batch of rows.
CREATE FUNCTION callfs_progress(done bigint, total bigint, what text) RETURNS boolean LANGUAGE plpgsql VOLATILE AS
$$ BEGIN
    RAISE NOTICE 'callfs_progress % % %', done, total, what;
    RETURN true;
END $$;

CREATE TABLE callfs_inodes (
    parent_id    uuid    NOT NULL,
    id           uuid    NOT NULL,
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
INSERT INTO callfs_inodes (parent_id, id, mtime, ctime, created_at, generation, mode, is_directory, name, owner, content_id,
    content_type, headers)
SELECT parent_id::uuid, id::uuid, mtime, ctime, created_at, generation, mode, type = 'directory', name, owner,
    content_id::uuid, content_type, headers
FROM (SELECT *, row_number() OVER (ORDER BY parent_id, name) AS number FROM inodes) i
WHERE number % 50000 <> 0 OR callfs_progress(number, (SELECT count(*) FROM inodes), 'files and directories');
INSERT INTO callfs_inodes (parent_id, id, mtime, ctime, created_at, generation, mode, is_directory, name, owner)
VALUES ('ffffffff-ffff-ffff-ffff-ffffffffffff', 'ffffffff-ffff-ffff-ffff-ffffffffffff', 0, 0, 0, 1, 493, true, '', 'root');
ALTER TABLE callfs_inodes ADD CONSTRAINT callfs_inodes_id PRIMARY KEY (id);
-- The predicate is always true. It keeps a directory move and the creation of entries in that directory from blocking each
-- other: a foreign key could reference a non-partial unique index, so row locks would treat its columns as key columns. The
-- predicate is on parent_id so that every search by parent implies it, including the foreign key's own check.
CREATE UNIQUE INDEX callfs_inodes_name ON callfs_inodes (parent_id, name) WHERE parent_id IS NOT NULL;
ALTER TABLE callfs_inodes ADD CONSTRAINT callfs_inodes_parent FOREIGN KEY (parent_id) REFERENCES callfs_inodes (id);
ANALYZE callfs_inodes;

-- A directory has foreign content if and only if some entry below it has a different owner than that entry's parent.
WITH RECURSIVE marked (id) AS (
    SELECT c.parent_id FROM callfs_inodes c JOIN callfs_inodes p ON p.id = c.parent_id WHERE c.owner <> p.owner
    UNION SELECT i.parent_id FROM marked JOIN callfs_inodes i ON i.id = marked.id
), counted (id, others) AS (
    SELECT c.parent_id, count(*) FROM callfs_inodes c JOIN callfs_inodes p ON p.id = c.parent_id
    LEFT JOIN marked m ON m.id = c.id
    WHERE c.name > '' AND (c.owner <> p.owner OR m.id IS NOT NULL) GROUP BY c.parent_id
)
UPDATE callfs_inodes d SET others = counted.others FROM counted WHERE d.id = counted.id;

-- Role 0 is the primary copy, roles 1 and up are replicas, and negative roles are shards. A blob ID identifies one copy in one
-- location. There is no foreign key to inodes: rows are inserted and deleted under their inode's row lock.
CREATE TABLE callfs_blobs (
    inode_id    uuid    NOT NULL,
    size        bigint  NOT NULL,
    role        integer NOT NULL,
    blob_id     text COLLATE "C" NOT NULL,
    kind        text    NOT NULL,
    instance_id text COLLATE "C",
    sha256      bytea   NOT NULL,
    -- Erasure-coded content only: the shard layout, as a JSON object.
    layout      text,
    CHECK ((kind = 'localfs') = (instance_id IS NOT NULL))
);
INSERT INTO callfs_blobs (inode_id, size, role, blob_id, kind, instance_id, sha256)
SELECT inode_id::uuid, size, role, blob_id, kind, instance_id, sha256
FROM (SELECT *, row_number() OVER () AS number FROM blobs) b
WHERE number % 50000 <> 0 OR callfs_progress(number, (SELECT count(*) FROM blobs), 'copies');
ALTER TABLE callfs_blobs ADD CONSTRAINT callfs_blobs_role PRIMARY KEY (inode_id, role);
ALTER TABLE callfs_blobs ADD CONSTRAINT callfs_blobs_id UNIQUE (blob_id);
CREATE INDEX callfs_blobs_by_instance ON callfs_blobs (instance_id, blob_id) WHERE instance_id IS NOT NULL;

-- Inline content of small files, in a table that listings never read. The content is often already compressed, and is
-- replaced whenever a file is overwritten.
CREATE TABLE callfs_contents (
    blob_id text COLLATE "C" CONSTRAINT callfs_contents_id PRIMARY KEY,
    data    bytea NOT NULL
) WITH (autovacuum_vacuum_scale_factor = 0.02, toast.autovacuum_vacuum_scale_factor = 0.02);
ALTER TABLE callfs_contents ALTER COLUMN data SET STORAGE EXTERNAL;

CREATE TABLE callfs_links (
    inode_id   uuid   NOT NULL,
    created_at bigint NOT NULL,
    expires_at bigint NOT NULL,
    used_at    bigint,
    token_hash bytea  NOT NULL,
    created_by text   NOT NULL
);
INSERT INTO callfs_links (inode_id, created_at, expires_at, used_at, token_hash, created_by)
SELECT inode_id::uuid, created_at, expires_at, used_at, token_hash, created_by FROM links;
ALTER TABLE callfs_links ADD CONSTRAINT callfs_links_hash PRIMARY KEY (token_hash);
ALTER TABLE callfs_links ADD CONSTRAINT callfs_links_inode FOREIGN KEY (inode_id) REFERENCES callfs_inodes (id);
CREATE INDEX callfs_links_by_inode ON callfs_links (inode_id);
CREATE INDEX callfs_links_by_expiry ON callfs_links (expires_at);
CREATE INDEX callfs_links_by_use ON callfs_links (used_at) WHERE used_at IS NOT NULL;

-- The replication queue: primary copies that need a replica. kind and instance_id give the replica's location, and made_by
-- is the node that creates it. An entry is deleted in the transaction that makes it unnecessary. As with blobs, there is no
-- foreign key to inodes.
CREATE TABLE callfs_replications (
    inode_id    uuid    NOT NULL,
    queued_at   bigint  NOT NULL,
    due_at      bigint  NOT NULL,
    attempts    integer NOT NULL,
    blob_id     text COLLATE "C" NOT NULL,
    kind        text    NOT NULL,
    instance_id text COLLATE "C",
    made_by     text COLLATE "C" NOT NULL,
    CHECK ((kind = 'localfs') = (instance_id IS NOT NULL))
);
INSERT INTO callfs_replications (inode_id, queued_at, due_at, attempts, blob_id, kind, instance_id, made_by)
SELECT inode_id::uuid, queued_at, due_at, attempts, blob_id, kind, instance_id, made_by FROM replications;
ALTER TABLE callfs_replications ADD CONSTRAINT callfs_replications_blob PRIMARY KEY (blob_id);
ALTER TABLE callfs_replications ADD CONSTRAINT callfs_replications_inode UNIQUE (inode_id);
CREATE INDEX callfs_replications_by_node ON callfs_replications (made_by, due_at, blob_id);

ANALYZE callfs_blobs, callfs_links, callfs_replications;

DROP TABLE links, replications, blobs, inodes;
DROP FUNCTION callfs_progress(bigint, bigint, text);
