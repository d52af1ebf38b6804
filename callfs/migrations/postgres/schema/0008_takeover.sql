-- Format 8. From here on, the number of a migration is the format that it produces.
--
-- Every table is renamed. An older node that is still running then gets an error for each statement, including the prepared
-- ones on its open connections. The lock waits for its transactions in flight. The list of migrations keeps its name, and makes
-- every older version refuse the store when it starts.

LOCK TABLE callfs_store, callfs_tree, callfs_blobs, callfs_contents, callfs_links, callfs_replications, callfs_garbage,
    callfs_condemned, callfs_instances, callfs_records, callfs_pending_changes, callfs_outcomes IN ACCESS EXCLUSIVE MODE;

ALTER TABLE callfs_store RENAME TO callfs_fs_store;
ALTER TABLE callfs_tree RENAME TO callfs_fs_tree;
ALTER TABLE callfs_blobs RENAME TO callfs_fs_blobs;
ALTER TABLE callfs_contents RENAME TO callfs_fs_contents;
ALTER TABLE callfs_links RENAME TO callfs_fs_links;
ALTER TABLE callfs_garbage RENAME TO callfs_fs_garbage;
ALTER TABLE callfs_condemned RENAME TO callfs_fs_condemned;
ALTER TABLE callfs_instances RENAME TO callfs_fs_instances;
ALTER TABLE callfs_records RENAME TO callfs_fs_records;
ALTER TABLE callfs_pending_changes RENAME TO callfs_fs_pending_changes;
ALTER TABLE callfs_outcomes RENAME TO callfs_fs_outcomes;

-- These rows marked the formats 4 to 7, which had the same tables as format 3.
DELETE FROM callfs_migrations WHERE number >= 1000000;
