-- The tables that the replicated state has besides the metadata: its log position, and results kept for retries.

CREATE TABLE raft_state (
    one           INTEGER NOT NULL PRIMARY KEY CHECK (one = 1),
    applied_index INTEGER NOT NULL,
    applied_term  INTEGER NOT NULL,
    membership    BLOB    NOT NULL,
    -- The log time: the highest timestamp of any request so far.
    log_at        INTEGER NOT NULL,
    -- Incremented only to force a commit, whose fsync makes all earlier commits durable.
    settled       INTEGER NOT NULL DEFAULT 0
) STRICT;

-- One row per node start, deleted after an hour of inactivity. There are too few rows for an index to pay off.
CREATE TABLE raft_clients (
    client   INTEGER NOT NULL PRIMARY KEY,
    heard_at INTEGER NOT NULL,
    lowest   INTEGER NOT NULL
) STRICT;

-- A client's results from one batch, packed into one row. lowest and highest bound the sequence numbers in the row.
-- A row is kept until none of its commands can be retried.
CREATE TABLE raft_results (
    client  INTEGER NOT NULL,
    highest INTEGER NOT NULL,
    lowest  INTEGER NOT NULL,
    results BLOB    NOT NULL,
    PRIMARY KEY (client, highest)
) STRICT, WITHOUT ROWID;
