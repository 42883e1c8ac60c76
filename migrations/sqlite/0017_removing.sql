-- Versions that were removed from a space which is held on, and that a segment may still have:
-- rewriting the space's segments leaves them out, and takes these rows away. Accounts and notes that
-- no other version names go with the last of them.
CREATE TABLE removed_versions (
    space INTEGER NOT NULL REFERENCES spaces,
    id    BLOB    NOT NULL CHECK (length(id) = 32),
    since INTEGER NOT NULL,
    PRIMARY KEY (space, id)
) STRICT, WITHOUT ROWID;
