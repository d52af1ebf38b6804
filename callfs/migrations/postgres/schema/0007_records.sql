-- The record table, and the changes that wait for their position in the feed.
--
-- Two tables are renamed. A daemon of an older version that is still running then gets an error for every path and every command,
-- instead of changing the tree without a feed entry. The renames wait for its transactions in flight.

ALTER TABLE callfs_inodes RENAME TO callfs_tree;
ALTER TABLE callfs_applied_commands RENAME TO callfs_outcomes;

-- A scan for the first key of a range passes the index entries of deleted rows, so vacuum removes them early.
CREATE TABLE callfs_records (
    key   text COLLATE "C" CONSTRAINT callfs_records_key PRIMARY KEY,
    value bytea NOT NULL
) WITH (autovacuum_vacuum_scale_factor = 0.02, autovacuum_vacuum_threshold = 1000);

-- Rows are deleted soon after they are inserted, so vacuum does not wait for a share of the table to be dead.
CREATE TABLE callfs_pending_changes (
    number bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    value  bytea NOT NULL
) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000);
