-- One device's data for one account. Bodies are stored as they were signed, so those of a private space are sealed.
-- Ids and DIDs are in their text form, and times are Unix milliseconds.

CREATE TABLE spaces (
    space INTEGER PRIMARY KEY AUTOINCREMENT,
    id TEXT NOT NULL UNIQUE,
    changed_at INTEGER NOT NULL DEFAULT 0
);

CREATE TABLE collections (
    collection INTEGER PRIMARY KEY,
    space INTEGER NOT NULL,
    name TEXT NOT NULL,
    sum BLOB NOT NULL,
    count INTEGER NOT NULL,
    UNIQUE (space, name)
);

CREATE TABLE versions (
    version INTEGER PRIMARY KEY,
    space INTEGER NOT NULL,
    id TEXT NOT NULL,
    collection INTEGER NOT NULL,
    key TEXT NOT NULL,
    -- The negated `seq`, so that a record's current version is the first by rank and id (02 §4.3).
    rank INTEGER NOT NULL,
    -- The sync item's timestamp, in seconds.
    timestamp INTEGER NOT NULL,
    line INTEGER NOT NULL,
    position INTEGER NOT NULL,
    is_stub INTEGER NOT NULL,
    -- The space's revision when the version, or its body, arrived.
    revision INTEGER NOT NULL,
    -- The body's byte range in `json`.
    body_start INTEGER NOT NULL,
    body_length INTEGER NOT NULL,
    -- The CRC-32C of `json`. Without it, a compaction could replace an intact segment with a damaged row.
    checksum INTEGER NOT NULL,
    json BLOB NOT NULL
);
CREATE UNIQUE INDEX versions_by_id ON versions (space, id);
CREATE INDEX versions_by_key ON versions (space, key, rank, id);
CREATE INDEX whole_versions_by_key ON versions (space, key, rank, id) WHERE NOT is_stub;
CREATE INDEX versions_by_time ON versions (collection, timestamp, id);
CREATE INDEX versions_by_position ON versions (line, position);
CREATE INDEX versions_by_revision ON versions (space, revision);

CREATE TABLE lines (
    line INTEGER PRIMARY KEY,
    space INTEGER NOT NULL,
    author TEXT NOT NULL,
    collection TEXT NOT NULL,
    UNIQUE (space, author, collection)
);

-- The keys that signed a version, the accounts that they signed for, and whether this device did so.
CREATE TABLE signers (
    space INTEGER NOT NULL,
    author TEXT NOT NULL,
    account TEXT NOT NULL,
    is_own INTEGER NOT NULL,
    PRIMARY KEY (space, author, is_own, account)
) WITHOUT ROWID;

-- The versions whose `log.prev` is not stored.
CREATE TABLE gaps (
    space INTEGER NOT NULL,
    missing TEXT NOT NULL,
    version INTEGER NOT NULL,
    is_reported INTEGER NOT NULL DEFAULT 0,
    PRIMARY KEY (space, missing, version)
) WITHOUT ROWID;

-- The latest versions that this device refused. Their gaps are not losses.
CREATE TABLE refused_versions (
    refusal INTEGER PRIMARY KEY,
    space INTEGER NOT NULL,
    id TEXT NOT NULL,
    UNIQUE (space, id)
);

-- Pairs of versions that may prove a fork or a break in the line of `faulty` (03 §6.5).
CREATE TABLE fork_candidates (
    space INTEGER NOT NULL,
    faulty INTEGER NOT NULL,
    other INTEGER NOT NULL,
    PRIMARY KEY (space, faulty, other)
) WITHOUT ROWID;

-- The files that each version lists. Only a whole version references them.
CREATE TABLE file_refs (
    space INTEGER NOT NULL,
    is_whole INTEGER NOT NULL,
    file BLOB NOT NULL,
    version INTEGER NOT NULL,
    size INTEGER NOT NULL,
    PRIMARY KEY (space, is_whole, file, version)
) WITHOUT ROWID;
CREATE INDEX file_refs_by_version ON file_refs (version);

-- The files that only stubs list, until this device has deleted its copy from the data folder.
CREATE TABLE pending_file_deletions (
    space INTEGER NOT NULL,
    file BLOB NOT NULL,
    PRIMARY KEY (space, file)
) WITHOUT ROWID;

-- Sorted DIDs, separated by spaces. Few sets exist, so finding what a peer lacks reads only those rows.
CREATE TABLE peer_sets (
    peer_set INTEGER PRIMARY KEY,
    peers TEXT NOT NULL UNIQUE
);
INSERT INTO peer_sets VALUES (0, '');

-- One row for each version that this device wrote, and for each referenced file. A file's `collection` is 0.
CREATE TABLE confirmations (
    space INTEGER NOT NULL,
    digest BLOB NOT NULL,
    collection INTEGER NOT NULL,
    peer_set INTEGER NOT NULL DEFAULT 0,
    PRIMARY KEY (space, digest, collection)
) WITHOUT ROWID;
CREATE INDEX confirmations_by_peers ON confirmations (space, peer_set, collection);

-- The bodies that readers do not see and that this device keeps for the user, and their files.
CREATE TABLE lost_edits (
    space INTEGER NOT NULL,
    key TEXT NOT NULL,
    id TEXT NOT NULL,
    json BLOB NOT NULL,
    is_imported INTEGER NOT NULL DEFAULT 0,
    -- Whether the rescue must leave the edit to the user.
    needs_decision INTEGER NOT NULL DEFAULT 0,
    UNIQUE (space, key, id)
);

CREATE TABLE lost_edit_files (
    space INTEGER NOT NULL,
    file BLOB NOT NULL,
    id TEXT NOT NULL,
    PRIMARY KEY (space, file, id)
) WITHOUT ROWID;

-- For 30 days, the content that another key or a restore has replaced. `size` is the length of `json`.
CREATE TABLE replaced_edits (
    space INTEGER NOT NULL,
    key TEXT NOT NULL,
    id TEXT NOT NULL,
    kept_at INTEGER NOT NULL,
    size INTEGER NOT NULL,
    json BLOB NOT NULL,
    UNIQUE (space, key)
);

-- For 30 days, the files of replaced edits, and the other files that a sync has freed in the record `key`.
CREATE TABLE kept_files (
    space INTEGER NOT NULL,
    file BLOB NOT NULL,
    key TEXT NOT NULL,
    kept_at INTEGER NOT NULL,
    size INTEGER NOT NULL,
    is_of_edit INTEGER NOT NULL,
    PRIMARY KEY (space, file, key)
) WITHOUT ROWID;
CREATE INDEX kept_files_by_key ON kept_files (space, key);

-- The versions that the user knows about. A withdrawn write that is listed here and not in `lost_edits` is dismissed.
CREATE TABLE reported_versions (
    space INTEGER NOT NULL,
    id TEXT NOT NULL,
    PRIMARY KEY (space, id)
) WITHOUT ROWID;

-- The keys that two sync versions derive for one record, if both have a version. A pair has two rows.
CREATE TABLE twins (
    space INTEGER NOT NULL,
    key TEXT NOT NULL,
    twin TEXT NOT NULL,
    PRIMARY KEY (space, key, twin)
) WITHOUT ROWID;

-- The remaining tables are caches.

-- The revision up to which a task has processed the versions. It counts only while `conditions` hold.
CREATE TABLE watermarks (
    space INTEGER NOT NULL,
    task TEXT NOT NULL,
    conditions TEXT NOT NULL,
    revision INTEGER NOT NULL,
    PRIMARY KEY (space, task)
) WITHOUT ROWID;

-- The version that readers see at each key, unless it is a delete.
CREATE TABLE records (
    space INTEGER NOT NULL,
    key TEXT NOT NULL,
    collection INTEGER NOT NULL,
    version INTEGER NOT NULL,
    author TEXT NOT NULL,
    creator TEXT NOT NULL,
    created_at INTEGER NOT NULL,
    updated_at INTEGER NOT NULL,
    is_unchecked INTEGER NOT NULL,
    -- Whether the version has the member `links` or `files`.
    has_lists INTEGER NOT NULL,
    PRIMARY KEY (space, key)
) WITHOUT ROWID;
CREATE INDEX records_by_key ON records (collection, key);
CREATE INDEX records_by_created_at ON records (collection, created_at, key);
CREATE INDEX records_by_updated_at ON records (collection, updated_at, key);

-- The segments that this device has read or written in each mirror.
CREATE TABLE segments (
    segment INTEGER PRIMARY KEY,
    space INTEGER NOT NULL,
    mirror TEXT NOT NULL,
    writer TEXT NOT NULL,
    name TEXT NOT NULL,
    stamp INTEGER NOT NULL,
    is_small INTEGER NOT NULL,
    status TEXT NOT NULL,
    status_value INTEGER NOT NULL,
    client_version TEXT NOT NULL,
    has_superseded_body INTEGER NOT NULL DEFAULT 0
);
CREATE INDEX segments_by_mirror ON segments (space, mirror);

CREATE TABLE segment_versions (
    segment INTEGER NOT NULL REFERENCES segments ON DELETE CASCADE,
    version INTEGER NOT NULL,
    is_stub INTEGER NOT NULL,
    PRIMARY KEY (segment, version, is_stub)
) WITHOUT ROWID;
CREATE INDEX segment_versions_by_version ON segment_versions (version);

-- The files that this device has written or has read in full in each mirror.
CREATE TABLE mirrored_files (
    space INTEGER NOT NULL,
    mirror TEXT NOT NULL,
    file BLOB NOT NULL,
    stamp INTEGER NOT NULL,
    PRIMARY KEY (space, mirror, file)
) WITHOUT ROWID;
