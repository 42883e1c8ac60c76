-- `since` of the space's first file at stage 0; NULL where it has none.
ALTER TABLE spaces ADD COLUMN files_to_fetch_since INTEGER;
UPDATE spaces SET files_to_fetch_since = (
    SELECT min(since) FROM files WHERE files.space = spaces.space AND files.stage = 0
) WHERE space IN (SELECT space FROM files WHERE stage = 0);

CREATE INDEX spaces_lacking_files ON spaces (shard, files_to_fetch_since, space)
    WHERE carried = 1 AND files_to_fetch_since IS NOT NULL;
