-- The replication queue: primary copies that need a replica. kind and instance_id give the replica's location, and made_by
-- is the node that creates it. An entry is deleted in the transaction that makes it unnecessary. As with blobs, there is no
-- foreign key to inodes. This migration also adds an index for finding the blobs on a node's local disk.

CREATE TABLE replications (
    blob_id     text COLLATE "C" CONSTRAINT replications_blob PRIMARY KEY,
    inode_id    text COLLATE "C" NOT NULL CONSTRAINT replications_inode UNIQUE,
    kind        text    NOT NULL,
    instance_id text COLLATE "C",
    made_by     text COLLATE "C" NOT NULL,
    queued_at   bigint  NOT NULL,
    due_at      bigint  NOT NULL,
    attempts    integer NOT NULL,
    CHECK ((kind = 'localfs') = (instance_id IS NOT NULL))
);
CREATE INDEX replications_by_node ON replications (made_by, due_at, blob_id);

CREATE INDEX blobs_by_instance ON blobs (instance_id, blob_id) WHERE instance_id IS NOT NULL;
