-- What the scrubs have seen in the bucket's listings, so that the next scrub reads only the objects
-- that were added or replaced (docs/decisions/0060). Each bytea is a set of 8-byte hashes. A lost
-- or damaged row only makes a scrub read more.
--
-- From this version on, `spaces.skipped_scrubs` counts all scheduled scrubs in a row that found the
-- space intact. It is still NULL if the next scrub must read everything.

CREATE TABLE space_listings (
    space        bigint PRIMARY KEY,
    -- The key, size, entity tag and time of each object, when the latest scrub began.
    fingerprints bytea NOT NULL,
    -- The keys of those objects whose fingerprints the scrub before it had seen too.
    unchanged    bytea NOT NULL
);

CREATE TABLE ledger_listings (
    -- The subscription's id.
    id           text COLLATE "C" PRIMARY KEY,
    -- The fingerprints of the backups that a scrub has found equal to their entries.
    fingerprints bytea NOT NULL
);

INSERT INTO schema_compatibility (version, oldest_program) VALUES (4, 1);
