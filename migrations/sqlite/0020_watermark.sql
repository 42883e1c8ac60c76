-- Counters by which a rollback of this database is detected (store/src/recovery.rs).
CREATE TABLE watermark (
    one        INTEGER PRIMARY KEY CHECK (one),
    -- Incremented before each change to the bucket, which has a copy.
    checkpoint INTEGER NOT NULL,
    -- Incremented when a recovery begins.
    epoch      INTEGER NOT NULL,
    -- The bucket's spaces and subscriptions have yet to be merged.
    recovering INTEGER NOT NULL
) STRICT;

INSERT INTO watermark VALUES (true, 0, 0, false);

-- Counts acquisitions of a shard's lease and commits of versions under it. Separate from `leases`,
-- so that a commit never locks a row that lease renewal needs.
CREATE TABLE shard_writes (
    shard  INTEGER PRIMARY KEY,
    writes INTEGER NOT NULL
) STRICT;
