-- A link's terms beyond a single download of a file, as a JSON object.

ALTER TABLE callfs_links ADD COLUMN terms text;
