-- No earlier program may use this schema: it would take a payer's address for the subscriber's.

-- The mails that a page has promised, until they are sent. They are not backed up.
CREATE TABLE queued_mails (
    id     bytea PRIMARY KEY CHECK (octet_length(id) = 32),
    -- When the row is next handled, in seconds since 1970.
    due_at bigint NOT NULL,
    -- The encrypted request. NULL once the row only keeps the same mail from being queued again.
    sealed bytea
);

CREATE INDEX queued_mails_by_due_at ON queued_mails (due_at);

-- Finds the notes of a ledger's credits.
CREATE INDEX audit_log_by_subject ON audit_log (subject, number);
