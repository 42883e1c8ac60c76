-- Host-wide state: leases, workers, control changes and rollback detection.
--
-- The schema mirrors the one in ../postgres, whose comments describe each table and column. The
-- comments here cover the differences (see also docs/design/store.md):
--   * A boolean is an INTEGER, and a `timestamptz` is milliseconds since 1970 unless noted.
--   * There is one shard, and foreign keys are enforced.
--   * SQLite uses a partial index only if the query repeats its condition in the same form.

CREATE TABLE schema_compatibility (
    version        INTEGER PRIMARY KEY,
    oldest_program INTEGER NOT NULL
) STRICT;

CREATE TABLE host_properties (
    name  TEXT PRIMARY KEY,
    value TEXT NOT NULL
) STRICT, WITHOUT ROWID;

-- Opening the data folder releases all leases and clears `workers` and `processes`.
CREATE TABLE leases (
    shard      INTEGER PRIMARY KEY,
    holder     BLOB CHECK (length(holder) = 16),
    term       INTEGER NOT NULL,
    writer_term INTEGER NOT NULL DEFAULT 0,
    expires_at INTEGER NOT NULL
) STRICT;

CREATE TABLE workers (
    id                 BLOB    PRIMARY KEY CHECK (length(id) = 16),
    name               TEXT    NOT NULL,
    address            TEXT,
    version            TEXT    NOT NULL,
    draining           INTEGER NOT NULL DEFAULT 0,
    fault_rank         INTEGER NOT NULL DEFAULT 2,
    open_spaces        INTEGER NOT NULL,
    connections        INTEGER NOT NULL,
    versions_committed INTEGER NOT NULL,
    expires_at         INTEGER NOT NULL,
    pause_version      INTEGER NOT NULL DEFAULT 0
) STRICT;

CREATE TABLE processes (
    id         BLOB    PRIMARY KEY CHECK (length(id) = 16),
    report     TEXT    NOT NULL,
    settings   TEXT    NOT NULL,
    expires_at INTEGER NOT NULL
) STRICT;

CREATE TABLE watermark (
    one        INTEGER PRIMARY KEY CHECK (one),
    checkpoint INTEGER NOT NULL,
    epoch      INTEGER NOT NULL,
    recovering INTEGER NOT NULL
) STRICT;

INSERT INTO watermark VALUES (true, 0, 0, false);

CREATE TABLE shard_writes (
    shard  INTEGER PRIMARY KEY,
    writes INTEGER NOT NULL
) STRICT;

CREATE TABLE retention_clock (
    id         INTEGER PRIMARY KEY CHECK (id = 1),
    version    INTEGER NOT NULL,
    uptime     INTEGER NOT NULL,
    period_end INTEGER NOT NULL,
    trusted    INTEGER NOT NULL,
    candidate  INTEGER NOT NULL,
    high_water INTEGER NOT NULL,
    observed   INTEGER NOT NULL
) STRICT;

CREATE TABLE outbox (
    -- AUTOINCREMENT, so that an id is never reused.
    id          INTEGER PRIMARY KEY AUTOINCREMENT,
    shard       INTEGER NOT NULL,
    kind        INTEGER NOT NULL,
    space       BLOB    NOT NULL,
    detached_by TEXT
) STRICT;

CREATE INDEX outbox_by_shard ON outbox (shard);
CREATE INDEX outbox_by_space ON outbox (space);
CREATE INDEX outbox_by_subscription ON outbox (detached_by) WHERE detached_by IS NOT NULL;

CREATE TABLE flush_requests (
    shard     INTEGER PRIMARY KEY,
    requested INTEGER NOT NULL DEFAULT 1,
    attempted INTEGER NOT NULL DEFAULT 0,
    succeeded INTEGER NOT NULL DEFAULT 0
) STRICT;

CREATE TABLE bucket_pause (
    one       INTEGER PRIMARY KEY CHECK (one),
    is_paused INTEGER NOT NULL,
    version   INTEGER NOT NULL
) STRICT;

INSERT INTO bucket_pause VALUES (true, false, 0);
