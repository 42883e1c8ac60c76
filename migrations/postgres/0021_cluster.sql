-- The worker registry. `id` is the worker's `leases.holder`.
CREATE TABLE workers (
    id                 bytea       PRIMARY KEY CHECK (octet_length(id) = 16),
    name               text        NOT NULL,
    address            text,
    version            text        NOT NULL,
    draining           boolean     NOT NULL DEFAULT false,
    open_spaces        bigint      NOT NULL,
    connections        bigint      NOT NULL,
    versions_committed bigint      NOT NULL,
    -- The heartbeat expires by the same rules as a lease.
    renewed            timestamptz NOT NULL DEFAULT clock_timestamp(),
    runs_out           timestamptz NOT NULL
);

-- Programs whose last migration is `oldest_program` or later still work after migration `version`.
-- A migration without a row is incompatible with all older programs.
CREATE TABLE schema_compatibility (
    version        bigint PRIMARY KEY,
    oldest_program bigint NOT NULL
);

-- The write fence's predicate, which Postgres inlines. The fault test replaces it to show that its
-- checker detects unfenced writes.
CREATE FUNCTION lease_is_current(lease leases, holder bytea, term bigint) RETURNS boolean
    LANGUAGE sql IMMUTABLE AS 'SELECT lease.holder = holder AND lease.term = term';

-- Counts acquisitions of a shard's lease and commits of versions under it. Separate from `leases`,
-- so that a commit never locks a row that lease renewal needs.
CREATE TABLE shard_writes (
    shard  integer PRIMARY KEY,
    writes bigint  NOT NULL
);

INSERT INTO shard_writes SELECT shard, writes FROM leases;
ALTER TABLE leases DROP COLUMN writes;
