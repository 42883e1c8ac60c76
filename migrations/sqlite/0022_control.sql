-- Changes to spaces that the shard's owner has yet to apply (store/src/control/).
CREATE TABLE outbox (
    id          INTEGER PRIMARY KEY AUTOINCREMENT,
    shard       INTEGER NOT NULL,
    -- A `ChangeKind`.
    kind        INTEGER NOT NULL,
    space       BLOB NOT NULL,
    -- The subscription whose detach waits for this space. Its passes no longer exist.
    detached_by TEXT
) STRICT;

CREATE INDEX outbox_by_shard ON outbox (shard);
CREATE INDEX outbox_by_space ON outbox (space);
CREATE INDEX outbox_by_subscription ON outbox (detached_by) WHERE detached_by IS NOT NULL;

-- A `FlushStatus`.
CREATE TABLE flush_requests (
    shard     INTEGER PRIMARY KEY,
    requested INTEGER NOT NULL DEFAULT 1,
    attempted INTEGER NOT NULL DEFAULT 0,
    succeeded INTEGER NOT NULL DEFAULT 0
) STRICT;

-- The `PauseState`.
CREATE TABLE bucket_pause (
    one       INTEGER PRIMARY KEY CHECK (one),
    is_paused INTEGER NOT NULL,
    version   INTEGER NOT NULL
) STRICT;

INSERT INTO bucket_pause VALUES (true, false, 0);

-- The version of `bucket_pause` that the worker has applied.
ALTER TABLE workers ADD COLUMN pause_version INTEGER NOT NULL DEFAULT 0;
