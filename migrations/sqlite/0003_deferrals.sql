-- What a restore has deferred. The migration in ../postgres describes the columns.

CREATE TABLE deferred_spaces (
    id             BLOB    NOT NULL PRIMARY KEY CHECK (length(id) = 32),
    shard          INTEGER NOT NULL,
    lacks_metadata INTEGER NOT NULL,
    revision       INTEGER,
    object         TEXT    NOT NULL,
    cause          TEXT    NOT NULL
) STRICT;

CREATE INDEX deferred_spaces_by_shard ON deferred_spaces (shard, id);

CREATE TABLE deferred_records (
    key    TEXT NOT NULL PRIMARY KEY,
    object TEXT NOT NULL,
    cause  TEXT NOT NULL
) STRICT;

INSERT INTO schema_compatibility (version, oldest_program) VALUES (3, 1);
