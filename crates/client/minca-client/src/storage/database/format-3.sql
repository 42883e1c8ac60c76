-- Converts format 2 (release 0.4.0) to format 3, in which a lost edit can be imported.

ALTER TABLE lost_edits ADD COLUMN is_imported INTEGER NOT NULL DEFAULT 0;
