-- What of a file is in the bucket while it is being put there, in bytes. That counts for its space, so
-- that nobody fills the bucket with what never gets whole. What was begun before counts once it is whole.
ALTER TABLE files ADD COLUMN part_bytes INTEGER NOT NULL DEFAULT 0;
