-- Converts format 3 to format 4, which keeps replaced edits and freed files.

ALTER TABLE lost_edits ADD COLUMN needs_decision INTEGER NOT NULL DEFAULT 0;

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
