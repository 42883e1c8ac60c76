-- The relay mailbox (07 §5) and the short links that it serves (06 §4.2). Mail is not backed up.
-- Times are in seconds since 1970.

-- A single row. Every change to `mail` locks it first, so `bytes` is exact and mail is committed in
-- the order of `seq`.
CREATE TABLE mailbox (
    last_seq bigint  NOT NULL,
    -- The sum of `mail.size`.
    bytes    bigint  NOT NULL,
    id       integer PRIMARY KEY CHECK (id = 1)
);

INSERT INTO mailbox (id, last_seq, bytes) VALUES (1, 0, 0);

-- Stored blobs, and recently published ones on their way to other front-ends.
CREATE TABLE mail (
    seq        bigint  PRIMARY KEY,
    expires_at bigint  NOT NULL,
    -- A random id of the socket that sent it.
    sender     bigint  NOT NULL,
    -- A keyed hash of the sender's network. 0 for a published blob.
    source     bigint  NOT NULL,
    -- The bytes that count against the quotas. 0 for a published blob.
    size       integer NOT NULL,
    -- The hash of the blob. NULL for a published blob.
    id         bytea   CHECK (octet_length(id) = 32),
    topic      text COLLATE "C" NOT NULL,
    blob       text    NOT NULL
);

CREATE INDEX mail_by_topic ON mail (topic, seq) WHERE id IS NOT NULL;
CREATE INDEX mail_by_source ON mail (source, size) WHERE size > 0;
CREATE INDEX mail_by_expiry ON mail (expires_at);
CREATE INDEX mail_published ON mail (seq) WHERE id IS NULL;

-- The newest valid `sys.link` records of each attached carry space.
CREATE TABLE hosted_links (
    written_at  bigint NOT NULL,
    -- NULL if the link does not expire.
    until       bigint,
    carry_space bytea  NOT NULL,
    -- The key of the link's record.
    key         text COLLATE "C" NOT NULL,
    topic       text COLLATE "C" NOT NULL,
    blob        text   NOT NULL,
    PRIMARY KEY (carry_space, key)
);

CREATE INDEX hosted_links_by_topic ON hosted_links (topic);
CREATE INDEX hosted_links_by_age ON hosted_links (carry_space, written_at, key);
