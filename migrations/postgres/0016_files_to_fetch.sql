-- `since` of the space's first file at stage 0; NULL where it has none.
ALTER TABLE spaces ADD COLUMN files_to_fetch_since bigint;
UPDATE spaces s SET files_to_fetch_since = f.since
FROM (SELECT space, min(since) AS since FROM files WHERE stage = 0 GROUP BY space) f
WHERE s.space = f.space;

CREATE INDEX spaces_lacking_files ON spaces (shard, files_to_fetch_since, space)
    WHERE carried AND files_to_fetch_since IS NOT NULL;
