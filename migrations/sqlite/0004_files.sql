-- Files that whole versions reference. See ../postgres/0004_files.sql for the meaning of each
-- column.

CREATE TABLE files (
    space       INTEGER NOT NULL REFERENCES spaces,
    id          BLOB    NOT NULL CHECK (length(id) = 32),
    size        INTEGER NOT NULL CHECK (size > 0),
    ref_count   INTEGER NOT NULL CHECK (ref_count >= 0),
    stage       INTEGER NOT NULL CHECK (stage BETWEEN 0 AND 4),
    since       INTEGER NOT NULL,
    is_complete INTEGER NOT NULL DEFAULT 0 CHECK (is_complete IN (0, 1)),
    writer      BLOB    CHECK (length(writer) = 16),
    upload      TEXT,
    part_bytes  INTEGER NOT NULL DEFAULT 0,
    PRIMARY KEY (space, id, size)
) STRICT, WITHOUT ROWID;

CREATE INDEX files_to_fetch ON files (space, since, id, size) WHERE stage = 0;
CREATE INDEX files_stored ON files (space, id) WHERE stage = 1;
CREATE INDEX files_to_delete ON files (space, since, id, size) WHERE stage >= 3;

CREATE TABLE file_parts (
    space INTEGER NOT NULL REFERENCES spaces,
    id    BLOB    NOT NULL,
    size  INTEGER NOT NULL,
    part  INTEGER NOT NULL,
    tag   TEXT    NOT NULL,
    PRIMARY KEY (space, id, size, part)
) STRICT, WITHOUT ROWID;

CREATE TABLE file_refs (
    space   INTEGER NOT NULL REFERENCES spaces,
    version INTEGER NOT NULL,
    id      BLOB    NOT NULL,
    size    INTEGER NOT NULL,
    PRIMARY KEY (space, version, id)
) STRICT, WITHOUT ROWID;

CREATE TABLE withheld_versions (
    space   INTEGER NOT NULL REFERENCES spaces,
    version INTEGER NOT NULL,
    PRIMARY KEY (space, version)
) STRICT, WITHOUT ROWID;
