-- Spaces and their versions. See ../postgres/0002_spaces.sql for the meaning of each column.

-- Unlike on Postgres, the row contains the constitution, and version numbers follow the last
-- row of `versions`.
CREATE TABLE spaces (
    -- A number is never reused, so a new space cannot inherit the rows of one whose own row was lost.
    space                  INTEGER PRIMARY KEY AUTOINCREMENT,
    id                     BLOB    NOT NULL UNIQUE CHECK (length(id) = 32),
    shard                  INTEGER NOT NULL,
    is_hosted              INTEGER NOT NULL CHECK (is_hosted IN (0, 1)),
    constitution           BLOB    NOT NULL,
    read_key               TEXT,
    revision               INTEGER NOT NULL,
    backup_revision        INTEGER NOT NULL DEFAULT 0,
    bytes                  INTEGER NOT NULL DEFAULT 0,
    versions               INTEGER NOT NULL DEFAULT 0,
    file_bytes             INTEGER NOT NULL DEFAULT 0,
    waiting_bytes          INTEGER NOT NULL DEFAULT 0,
    outsider_bytes         INTEGER NOT NULL DEFAULT 0,
    reserved_bytes         INTEGER NOT NULL DEFAULT 0,
    reserved_until         INTEGER NOT NULL DEFAULT 0,
    last_payer             TEXT,
    reviewed_bytes         INTEGER NOT NULL DEFAULT 0,
    file_refs              INTEGER NOT NULL DEFAULT 0,
    created_at             INTEGER NOT NULL DEFAULT (unixepoch()),
    written_at             INTEGER,
    last_collection        INTEGER NOT NULL DEFAULT 0,
    last_account           INTEGER NOT NULL DEFAULT 0,
    last_note              INTEGER NOT NULL DEFAULT 0,

    -- The queues of the background jobs.
    unflushed_since        INTEGER,
    needs_compaction_since INTEGER,
    restore_priority       INTEGER,
    deleting_since         INTEGER,
    is_deletion_confirmed  INTEGER NOT NULL DEFAULT false,
    files_to_delete_since  INTEGER,
    files_to_fetch_since   INTEGER,
    scrubbed_at            INTEGER NOT NULL DEFAULT (unixepoch()),
    scrub_started_at       INTEGER,
    scrub_result           TEXT,
    restored_at            INTEGER,
    restored_versions      INTEGER,
    unrestorable_segments  TEXT,
    scrub_cursor           TEXT,
    is_damaged             INTEGER NOT NULL DEFAULT 0 CHECK (is_damaged IN (0, 1)),
    is_resized             INTEGER GENERATED ALWAYS AS (bytes + file_bytes <> reviewed_bytes),
    scrub_digest           INTEGER,
    skipped_scrubs         INTEGER,
    needs_listing          INTEGER NOT NULL DEFAULT 0,
    quarantine_of          BLOB    CHECK (length(quarantine_of) = 32),
    is_kept                INTEGER GENERATED ALWAYS AS (deleting_since IS NULL AND quarantine_of IS NULL),
    may_open               INTEGER GENERATED ALWAYS AS (is_hosted OR (restore_priority IS NOT NULL AND is_kept)),

    -- The references, and the state derived from them.
    by_operator            INTEGER NOT NULL DEFAULT 0 CHECK (by_operator IN (0, 1)),
    is_unclaimed           INTEGER NOT NULL DEFAULT 0 CHECK (is_unclaimed IN (0, 1)),
    is_carry_space         INTEGER NOT NULL DEFAULT 0 CHECK (is_carry_space IN (0, 1)),
    ingest_mode            INTEGER NOT NULL DEFAULT 0 CHECK (ingest_mode IN (0, 1)),
    retain_until           INTEGER,
    offline_since          INTEGER,
    delete_at              INTEGER,
    pass_key               TEXT
) STRICT;

CREATE TABLE tombstones (
    revision INTEGER NOT NULL DEFAULT 0,
    deleted_at INTEGER,
    digest   BLOB PRIMARY KEY CHECK (length(digest) = 32)
) STRICT, WITHOUT ROWID;

CREATE TABLE bucket_listings (
    shard          INTEGER PRIMARY KEY,
    started_at     INTEGER NOT NULL,
    unknown_spaces INTEGER NOT NULL
) STRICT;

CREATE INDEX spaces_to_flush ON spaces (shard, unflushed_since, space)
    WHERE deleting_since IS NULL AND unflushed_since IS NOT NULL;
CREATE INDEX spaces_to_restore ON spaces (shard, restore_priority, space)
    WHERE restore_priority IS NOT NULL;
CREATE INDEX spaces_to_compact ON spaces (shard, needs_compaction_since, space)
    WHERE needs_compaction_since IS NOT NULL;
CREATE INDEX spaces_to_delete ON spaces (shard, deleting_since, space)
    WHERE deleting_since IS NOT NULL;
CREATE INDEX spaces_to_scrub ON spaces (shard, scrubbed_at, space)
    WHERE is_kept AND restore_priority IS NULL;
CREATE INDEX spaces_in_scrub ON spaces (scrub_started_at) WHERE scrub_started_at IS NOT NULL;
CREATE INDEX spaces_to_back_up ON spaces (shard, space) WHERE backup_revision <> revision;
CREATE INDEX spaces_with_dropped_files ON spaces (shard, files_to_delete_since, space)
    WHERE is_hosted AND files_to_delete_since IS NOT NULL;
CREATE INDEX spaces_quarantined ON spaces (quarantine_of) WHERE quarantine_of IS NOT NULL;
CREATE INDEX spaces_by_pass_key ON spaces (pass_key) WHERE pass_key IS NOT NULL;
CREATE INDEX spaces_by_last_payer ON spaces (last_payer) WHERE last_payer IS NOT NULL;
CREATE INDEX spaces_resized ON spaces (space) WHERE is_resized;
CREATE INDEX spaces_unclaimed ON spaces (space) WHERE is_unclaimed;
CREATE INDEX spaces_by_delete_at ON spaces (shard, delete_at, space) WHERE delete_at IS NOT NULL;
CREATE INDEX spaces_with_files_to_fetch ON spaces (shard, files_to_fetch_since, space)
    WHERE is_hosted AND files_to_fetch_since IS NOT NULL;

CREATE TABLE read_keys (
    space    INTEGER NOT NULL REFERENCES spaces,
    read_key TEXT    NOT NULL,
    PRIMARY KEY (space, read_key)
) STRICT, WITHOUT ROWID;

CREATE TABLE collections (
    space      INTEGER NOT NULL REFERENCES spaces,
    collection INTEGER NOT NULL,
    name       TEXT    NOT NULL,
    items      INTEGER NOT NULL,
    sum        BLOB    NOT NULL CHECK (length(sum) = 32),
    shallow    BLOB    NOT NULL CHECK (length(shallow) = 40),
    PRIMARY KEY (space, collection),
    UNIQUE (space, name)
) STRICT, WITHOUT ROWID;

CREATE TABLE runs (
    space      INTEGER NOT NULL,
    collection INTEGER NOT NULL,
    first      BLOB    NOT NULL CHECK (length(first) = 40),
    items      INTEGER NOT NULL,
    sum        BLOB    NOT NULL CHECK (length(sum) = 32),
    shallow    BLOB    NOT NULL CHECK (length(shallow) = 40),
    PRIMARY KEY (space, collection, first),
    FOREIGN KEY (space, collection) REFERENCES collections
) STRICT, WITHOUT ROWID;

CREATE TABLE accounts (
    space   INTEGER NOT NULL REFERENCES spaces,
    account INTEGER NOT NULL,
    did     TEXT    NOT NULL,
    PRIMARY KEY (space, account),
    UNIQUE (space, did)
) STRICT, WITHOUT ROWID;

CREATE TABLE notes (
    space  INTEGER NOT NULL REFERENCES spaces,
    note   INTEGER NOT NULL,
    sha256 BLOB    NOT NULL CHECK (length(sha256) = 32),
    bytes  BLOB    NOT NULL,
    PRIMARY KEY (space, note),
    UNIQUE (space, sha256)
) STRICT;

CREATE TABLE versions (
    -- The rowid, so versions are numbered across all spaces.
    no             INTEGER PRIMARY KEY,
    space          INTEGER NOT NULL REFERENCES spaces,
    id             BLOB    NOT NULL CHECK (length(id) = 32),
    collection     INTEGER NOT NULL,
    timestamp      INTEGER NOT NULL CHECK (timestamp >= 0),
    key            BLOB    NOT NULL,
    seq            INTEGER NOT NULL CHECK (seq >= 0),
    genesis        BLOB    CHECK (length(genesis) = 32),
    account        INTEGER NOT NULL,
    retain         INTEGER NOT NULL CHECK (retain IN (0, 1)),
    deleted        INTEGER NOT NULL CHECK (deleted IN (0, 1)),
    always_shallow INTEGER NOT NULL CHECK (always_shallow IN (0, 1)),
    note           INTEGER,
    stub_bytes     INTEGER NOT NULL,
    body_bytes     INTEGER NOT NULL,
    checksum       INTEGER NOT NULL,
    -- The large columns come last, so that reading the others skips their overflow pages.
    envelope       BLOB    NOT NULL,
    body           BLOB,
    UNIQUE (space, id),
    FOREIGN KEY (space, collection) REFERENCES collections,
    FOREIGN KEY (space, account) REFERENCES accounts,
    FOREIGN KEY (space, note) REFERENCES notes
) STRICT;

CREATE UNIQUE INDEX versions_by_item ON versions (space, collection, timestamp, id);

CREATE TABLE records (
    space   INTEGER NOT NULL REFERENCES spaces,
    key     BLOB    NOT NULL,
    current INTEGER NOT NULL REFERENCES versions,
    first   INTEGER REFERENCES versions,
    PRIMARY KEY (space, key)
) STRICT, WITHOUT ROWID;

CREATE TABLE waiting (
    space    INTEGER NOT NULL REFERENCES spaces,
    since    INTEGER NOT NULL DEFAULT (unixepoch()),
    is_behind_refusal INTEGER NOT NULL,
    id       BLOB    NOT NULL,
    metadata BLOB    NOT NULL,
    version  BLOB,
    PRIMARY KEY (space, id)
) STRICT;
CREATE INDEX waiting_by_age ON waiting (since);
