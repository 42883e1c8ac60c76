-- The relay mailbox and the short links that it serves. See ../postgres/0009_mailbox.sql for the
-- meaning of each column.

CREATE TABLE mailbox (
    id       INTEGER PRIMARY KEY CHECK (id = 1),
    last_seq INTEGER NOT NULL,
    bytes    INTEGER NOT NULL
) STRICT;

INSERT INTO mailbox (id, last_seq, bytes) VALUES (1, 0, 0);

CREATE TABLE mail (
    seq        INTEGER PRIMARY KEY,
    expires_at INTEGER NOT NULL,
    sender     INTEGER NOT NULL,
    source     INTEGER NOT NULL,
    size       INTEGER NOT NULL,
    id         BLOB    CHECK (length(id) = 32),
    topic      TEXT    NOT NULL,
    blob       TEXT    NOT NULL
) STRICT;

CREATE INDEX mail_by_topic ON mail (topic, seq) WHERE id IS NOT NULL;
CREATE INDEX mail_by_source ON mail (source, size) WHERE size > 0;
CREATE INDEX mail_by_expiry ON mail (expires_at);
CREATE INDEX mail_published ON mail (seq) WHERE id IS NULL;

CREATE TABLE hosted_links (
    carry_space BLOB    NOT NULL,
    key         TEXT    NOT NULL,
    written_at  INTEGER NOT NULL,
    until       INTEGER,
    topic       TEXT    NOT NULL,
    blob        TEXT    NOT NULL,
    PRIMARY KEY (carry_space, key)
) STRICT;

CREATE INDEX hosted_links_by_topic ON hosted_links (topic);
CREATE INDEX hosted_links_by_age ON hosted_links (carry_space, written_at, key);
