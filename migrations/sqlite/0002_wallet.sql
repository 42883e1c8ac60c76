-- Wallet payments. The migration in ../postgres describes the columns.

CREATE TABLE wallet_records (
    id               BLOB    NOT NULL PRIMARY KEY CHECK (length(id) = 32),
    revision         INTEGER NOT NULL,
    content          BLOB    NOT NULL,
    category         TEXT    NOT NULL,
    receiver         TEXT    NOT NULL,
    amount           INTEGER NOT NULL,
    subscription     TEXT,
    invoiced_at      INTEGER,
    transaction_hash BLOB
) STRICT;

CREATE INDEX wallet_records_by_amount ON wallet_records (category, amount, id);
CREATE INDEX wallet_records_by_receiver ON wallet_records (receiver, invoiced_at) WHERE invoiced_at IS NOT NULL;
CREATE INDEX wallet_records_by_subscription ON wallet_records (subscription, amount) WHERE subscription IS NOT NULL;
CREATE INDEX wallet_records_by_transaction ON wallet_records (transaction_hash) WHERE transaction_hash IS NOT NULL;

INSERT INTO schema_compatibility (version, oldest_program) VALUES (2, 1);
