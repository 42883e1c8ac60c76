-- Versions that were removed from a space which is held on, and that a segment may still have:
-- rewriting the space's segments leaves them out, and takes these rows away. Accounts and notes that
-- no other version names go with the last of them.
CREATE TABLE removed_versions (
    space bigint      NOT NULL,
    since timestamptz NOT NULL,
    id    bytea       NOT NULL CHECK (octet_length(id) = 32),
    PRIMARY KEY (space, id)
);
