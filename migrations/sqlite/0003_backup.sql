-- Segments in the bucket, and the changes that they do not reflect yet. See
-- ../postgres/0003_backup.sql for the meaning of each column.

CREATE TABLE flush_queue (
    space       INTEGER NOT NULL REFERENCES spaces,
    version     INTEGER NOT NULL REFERENCES versions,
    since       INTEGER NOT NULL,
    is_requeued INTEGER NOT NULL DEFAULT 0 CHECK (is_requeued IN (0, 1)),
    in_bucket   INTEGER NOT NULL DEFAULT 0 CHECK (in_bucket IN (0, 1)),
    PRIMARY KEY (space, version)
) STRICT, WITHOUT ROWID;

CREATE TABLE dropped_bodies (
    space   INTEGER NOT NULL REFERENCES spaces,
    version INTEGER NOT NULL REFERENCES versions,
    since   INTEGER NOT NULL,
    PRIMARY KEY (space, version)
) STRICT, WITHOUT ROWID;

CREATE TABLE removed_versions (
    space INTEGER NOT NULL REFERENCES spaces,
    id    BLOB    NOT NULL CHECK (length(id) = 32),
    since INTEGER NOT NULL,
    PRIMARY KEY (space, id)
) STRICT, WITHOUT ROWID;

CREATE TABLE store_writers (
    space        INTEGER NOT NULL REFERENCES spaces,
    term         INTEGER NOT NULL,
    writer       BLOB    NOT NULL CHECK (length(writer) = 16),
    last_counter INTEGER NOT NULL DEFAULT 0,
    announced    INTEGER NOT NULL DEFAULT 0 CHECK (announced IN (0, 1)),
    is_closed    INTEGER NOT NULL DEFAULT 0 CHECK (is_closed IN (0, 1)),
    PRIMARY KEY (space, term),
    UNIQUE (space, writer)
) STRICT, WITHOUT ROWID;

CREATE TABLE segments (
    space    INTEGER NOT NULL REFERENCES spaces,
    writer   BLOB    NOT NULL CHECK (length(writer) = 16),
    counter  INTEGER NOT NULL,
    name     TEXT    NOT NULL,
    bytes    INTEGER NOT NULL,
    versions BLOB    NOT NULL CHECK (length(versions) % 32 = 0),
    PRIMARY KEY (space, writer, counter)
) STRICT;

CREATE TABLE replaced_segments (
    space   INTEGER NOT NULL REFERENCES spaces,
    writer  BLOB    NOT NULL CHECK (length(writer) = 16),
    counter INTEGER NOT NULL,
    name    TEXT    NOT NULL,
    PRIMARY KEY (space, writer, counter, name)
) STRICT, WITHOUT ROWID;
