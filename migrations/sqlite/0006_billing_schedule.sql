-- The migration in ../postgres describes the tables.

CREATE TABLE queued_mails (
    id     BLOB    NOT NULL PRIMARY KEY CHECK (length(id) = 32),
    due_at INTEGER NOT NULL,
    sealed BLOB
) STRICT, WITHOUT ROWID;

CREATE INDEX queued_mails_by_due_at ON queued_mails (due_at);

CREATE INDEX audit_log_by_subject ON audit_log (subject, number);
