-- What a restore has deferred because the bucket failed to read an object (docs/decisions/0058).
-- Both tables are normally empty.

CREATE TABLE deferred_spaces (
    -- The space need not have a row in `spaces`.
    id             bytea PRIMARY KEY CHECK (octet_length(id) = 32),
    shard          integer NOT NULL,
    -- Whether its metadata backup has yet to be merged. It is not opened until then.
    lacks_metadata boolean NOT NULL,
    -- Its revision when it was deferred. NULL if it had no row.
    revision       bigint,
    -- The object's key, and the cause of the last failure.
    object         text NOT NULL,
    cause          text NOT NULL
);

CREATE INDEX deferred_spaces_by_shard ON deferred_spaces (shard, id);

CREATE TABLE deferred_records (
    -- A `RecordKey`. A ledger is deferred under the key of its subscription.
    key    text COLLATE "C" PRIMARY KEY,
    object text NOT NULL,
    cause  text NOT NULL
);

INSERT INTO schema_compatibility (version, oldest_program) VALUES (3, 1);
