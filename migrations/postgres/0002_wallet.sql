-- Wallet payments (08 §18): invoices, received transfers, and a checkpoint for each receiving address.

CREATE TABLE wallet_records (
    -- A hash of the record's key. An invoice's key is its receiver and amount, which makes the amount unique.
    id               bytea PRIMARY KEY CHECK (octet_length(id) = 32),
    revision         bigint NOT NULL,
    -- The whole record, as JSON. The remaining columns are copied from it for the indexes.
    content          bytea NOT NULL,
    -- `invoice`, `checkpoint`, or the state of a transfer.
    category         text COLLATE "C" NOT NULL,
    -- The chain, the token and the receiving address.
    receiver         text COLLATE "C" NOT NULL,
    -- In millionths of a dollar; 0 for a checkpoint.
    amount           bigint NOT NULL,
    -- The payee of an invoice or a transfer.
    subscription     text COLLATE "C",
    -- Only for an invoice.
    invoiced_at      bigint,
    -- Only for a transfer.
    transaction_hash bytea
);

CREATE INDEX wallet_records_by_amount ON wallet_records (category, amount, id);
CREATE INDEX wallet_records_by_receiver ON wallet_records (receiver, invoiced_at) WHERE invoiced_at IS NOT NULL;
CREATE INDEX wallet_records_by_subscription ON wallet_records (subscription, amount) WHERE subscription IS NOT NULL;
CREATE INDEX wallet_records_by_transaction ON wallet_records (transaction_hash) WHERE transaction_hash IS NOT NULL;

INSERT INTO schema_compatibility (version, oldest_program) VALUES (2, 1);
