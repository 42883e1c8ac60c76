-- The shared-space limit for shared spaces. See ../postgres/0007_shared_space_limit.sql for the meaning of each column.

CREATE TABLE space_users (
    is_writer INTEGER NOT NULL,
    space     BLOB    NOT NULL CHECK (length(space) = 32),
    hash      BLOB    NOT NULL CHECK (length(hash) = 16),
    day       INTEGER NOT NULL,
    PRIMARY KEY (is_writer, space, hash)
) STRICT, WITHOUT ROWID;

CREATE INDEX space_users_by_day ON space_users (day);

CREATE TABLE shared_space_limits (
    space          BLOB    NOT NULL PRIMARY KEY CHECK (length(space) = 32),
    stage          INTEGER NOT NULL CHECK (stage BETWEEN 0 AND 3),
    since          INTEGER NOT NULL,
    until          INTEGER NOT NULL,
    under_since    INTEGER,
    clearing_since INTEGER,
    unserved_since INTEGER,
    over_writers   INTEGER NOT NULL,
    over_bytes     INTEGER NOT NULL,
    is_stopped     INTEGER NOT NULL GENERATED ALWAYS AS (stage = 1) STORED
) STRICT, WITHOUT ROWID;
