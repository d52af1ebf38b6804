-- Additional headers stored with a file, as a JSON object.

ALTER TABLE inodes ADD COLUMN headers text;
