-- Finds the notes of a ledger's credits.
CREATE INDEX audit_log_by_subject ON audit_log (subject, number);
