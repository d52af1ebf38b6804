-- The ID of the unfinished import into this store, if any.

ALTER TABLE store ADD COLUMN import_id text;
