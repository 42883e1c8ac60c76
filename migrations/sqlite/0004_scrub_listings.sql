-- What the scrubs have seen in the bucket's listings. The migration in ../postgres describes the
-- columns.

CREATE TABLE space_listings (
    space        INTEGER PRIMARY KEY,
    fingerprints BLOB NOT NULL,
    unchanged    BLOB NOT NULL
) STRICT;

CREATE TABLE ledger_listings (
    id           TEXT NOT NULL PRIMARY KEY,
    fingerprints BLOB NOT NULL
) STRICT;

INSERT INTO schema_compatibility (version, oldest_program) VALUES (4, 1);
