-- Counters by which a rollback of this database is detected (store/src/recovery.rs).
CREATE TABLE watermark (
    one        boolean PRIMARY KEY CHECK (one),
    -- Incremented before each change to the bucket, which has a copy.
    checkpoint bigint  NOT NULL,
    -- Incremented when a recovery begins.
    epoch      bigint  NOT NULL,
    -- The bucket's spaces and subscriptions have yet to be merged.
    recovering boolean NOT NULL
);

INSERT INTO watermark VALUES (true, 0, 0, false);

-- Counts acquisitions of the lease and commits of versions under it.
ALTER TABLE leases ADD COLUMN writes bigint NOT NULL DEFAULT 0;
