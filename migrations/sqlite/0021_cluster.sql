-- The worker registry. `id` is the worker's `leases.holder`.
CREATE TABLE workers (
    id                 BLOB    PRIMARY KEY CHECK (length(id) = 16),
    name               TEXT    NOT NULL,
    address            TEXT,
    version            TEXT    NOT NULL,
    draining           INTEGER NOT NULL DEFAULT 0,
    open_spaces        INTEGER NOT NULL,
    connections        INTEGER NOT NULL,
    versions_committed INTEGER NOT NULL,
    -- Heartbeat expiry, in milliseconds since 1970.
    runs_out           INTEGER NOT NULL
) STRICT;

-- Programs whose last migration is `oldest_program` or later still work after migration `version`.
-- A migration without a row is incompatible with all older programs.
CREATE TABLE schema_compatibility (
    version        INTEGER PRIMARY KEY,
    oldest_program INTEGER NOT NULL
) STRICT;

-- Counts acquisitions of a shard's lease and commits of versions under it. Separate from `leases`,
-- so that a commit never locks a row that lease renewal needs.
CREATE TABLE shard_writes (
    shard  INTEGER PRIMARY KEY,
    writes INTEGER NOT NULL
) STRICT;

INSERT INTO shard_writes SELECT shard, writes FROM leases;
ALTER TABLE leases DROP COLUMN writes;
