-- Changes to spaces that the shard's owner has yet to apply (store/src/control/).
CREATE TABLE outbox (
    id          bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    shard       integer NOT NULL,
    -- A `ChangeKind`.
    kind        smallint NOT NULL,
    space       bytea NOT NULL,
    -- The subscription whose detach waits for this space. Its passes no longer exist.
    detached_by text COLLATE "C"
);

CREATE INDEX outbox_by_shard ON outbox (shard);
CREATE INDEX outbox_by_space ON outbox (space);
CREATE INDEX outbox_by_subscription ON outbox (detached_by) WHERE detached_by IS NOT NULL;

-- A `FlushStatus`.
CREATE TABLE flush_requests (
    shard     integer PRIMARY KEY,
    requested bigint NOT NULL DEFAULT 1,
    attempted bigint NOT NULL DEFAULT 0,
    succeeded bigint NOT NULL DEFAULT 0
);

-- The `PauseState`.
CREATE TABLE bucket_pause (
    one       boolean PRIMARY KEY CHECK (one),
    is_paused boolean NOT NULL,
    version   bigint NOT NULL
);

INSERT INTO bucket_pause VALUES (true, false, 0);

-- The version of `bucket_pause` that the worker has applied.
ALTER TABLE workers ADD COLUMN pause_version bigint NOT NULL DEFAULT 0;
