-- Host-wide state: sharding, leases, workers, control changes and rollback detection.
--
-- Conventions for all migrations (see docs/design/store.md):
--   * Text that is indexed or compared uses COLLATE "C", so no index depends on the system's locale.
--   * A `bigint` time is in seconds since 1970, unless noted.
--   * Fixed-width columns come first in the large tables, to avoid padding.
--   * There are no foreign keys, because each would cost a lookup per written row. A writer locks
--     the space's row first, and only uses numbers that it has read since.

-- A single row, written by the first `migrate`.
CREATE TABLE deployment (
    one    boolean PRIMARY KEY DEFAULT true CHECK (one),
    -- A space's shard is the first 8 bytes of its id, big-endian, modulo this.
    shards integer NOT NULL CHECK (shards > 0)
);

-- Programs whose last migration is `oldest_program` or later still work after migration `version`.
-- A migration without a row is incompatible with all older programs.
CREATE TABLE schema_compatibility (
    version        bigint PRIMARY KEY,
    oldest_program bigint NOT NULL
);

-- Named values, such as the host's DID.
CREATE TABLE host_properties (
    name  text COLLATE "C" PRIMARY KEY,
    value text COLLATE "C" NOT NULL
);

-- The owner of each shard.
CREATE TABLE leases (
    shard      integer     PRIMARY KEY,
    -- NULL after a release.
    holder     bytea       CHECK (octet_length(holder) = 16),
    term       bigint      NOT NULL,
    -- The earliest term whose store writers may be used again. Every term since has ended with a handover.
    writer_term bigint     NOT NULL DEFAULT 0,
    -- A lease renewed in the future counts as expired: the clock has been set back since.
    renewed_at timestamptz NOT NULL DEFAULT clock_timestamp(),
    expires_at timestamptz NOT NULL
);

-- The write fence's predicate, which Postgres inlines. The fault test replaces it to show that its
-- checker detects unfenced writes.
CREATE FUNCTION lease_is_current(lease leases, holder bytea, term bigint) RETURNS boolean
    LANGUAGE sql IMMUTABLE AS 'SELECT lease.holder = holder AND lease.term = term';

-- The worker registry. `id` is the worker's `leases.holder`.
CREATE TABLE workers (
    id                 bytea       PRIMARY KEY CHECK (octet_length(id) = 16),
    name               text        NOT NULL,
    address            text,
    version            text        NOT NULL,
    draining           boolean     NOT NULL DEFAULT false,
    -- A `Rank`. Shards go to the workers with the lowest. A new worker has the highest.
    fault_rank         bigint      NOT NULL DEFAULT 2,
    open_spaces        bigint      NOT NULL,
    connections        bigint      NOT NULL,
    versions_committed bigint      NOT NULL,
    -- The heartbeat expires by the same rules as a lease.
    renewed_at         timestamptz NOT NULL DEFAULT clock_timestamp(),
    expires_at         timestamptz NOT NULL,
    -- The version of `bucket_pause` that the worker has applied.
    pause_version      bigint      NOT NULL DEFAULT 0
);

-- What each process reports about itself. A process with a worker has that worker's id.
CREATE TABLE processes (
    id         bytea       PRIMARY KEY CHECK (octet_length(id) = 16),
    -- A `ProcessReport`, as JSON.
    report     text        NOT NULL,
    -- The settings on which all processes should agree, as JSON.
    settings   text        NOT NULL,
    -- The report expires by the same rules as a lease.
    renewed_at timestamptz NOT NULL DEFAULT clock_timestamp(),
    expires_at timestamptz NOT NULL
);

-- Counters that reveal a rollback of this database (`RollbackDetector`). A single row.
CREATE TABLE watermark (
    one        boolean PRIMARY KEY CHECK (one),
    -- Incremented before each change to the bucket. The bucket stores a copy of this counter.
    checkpoint bigint  NOT NULL,
    -- Incremented when a recovery begins.
    epoch      bigint  NOT NULL,
    -- The bucket's spaces and subscriptions have yet to be merged.
    recovering boolean NOT NULL
);

INSERT INTO watermark VALUES (true, 0, 0, false);

-- Counts acquisitions of a shard's lease and commits of versions under it. Separate from `leases`,
-- so that a commit never locks a row that lease renewal needs.
CREATE TABLE shard_writes (
    shard  integer PRIMARY KEY,
    writes bigint  NOT NULL
);

-- The clock that deletion deadlines are compared with (`ClockState`). At most one row.
CREATE TABLE retention_clock (
    id         bigint PRIMARY KEY CHECK (id = 1),
    version    bigint NOT NULL,
    uptime     bigint NOT NULL,
    period_end bigint NOT NULL,
    trusted    bigint NOT NULL,
    candidate  bigint NOT NULL,
    high_water bigint NOT NULL,
    observed   bigint NOT NULL
);

-- Changes to spaces that the shard's owner has yet to apply (`Control`).
CREATE TABLE outbox (
    id          bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    shard       integer  NOT NULL,
    -- A `ChangeKind`.
    kind        smallint NOT NULL,
    -- The space's id.
    space       bytea    NOT NULL,
    -- The subscription whose detach waits for this space. Recorded here because the detach has
    -- deleted the subscription's passes.
    detached_by text COLLATE "C"
);

CREATE INDEX outbox_by_shard ON outbox (shard);
CREATE INDEX outbox_by_space ON outbox (space);
CREATE INDEX outbox_by_subscription ON outbox (detached_by) WHERE detached_by IS NOT NULL;

-- Each shard's `FlushStatus`.
CREATE TABLE flush_requests (
    shard     integer PRIMARY KEY,
    requested bigint  NOT NULL DEFAULT 1,
    attempted bigint  NOT NULL DEFAULT 0,
    succeeded bigint  NOT NULL DEFAULT 0
);

-- The `PauseState`. A single row.
CREATE TABLE bucket_pause (
    one       boolean PRIMARY KEY CHECK (one),
    is_paused boolean NOT NULL,
    version   bigint  NOT NULL
);

INSERT INTO bucket_pause VALUES (true, false, 0);
