-- Prepaid balances (08 §18). They outlive their subscriptions, so that a debt is remembered and a
-- payment is never credited twice.

-- Append-only, apart from `is_backed_up`.
CREATE TABLE ledger_entries (
    is_backed_up boolean NOT NULL,
    -- The subscription's id.
    id           text COLLATE "C" NOT NULL,
    -- Identifies the event, such as a payment.
    key          text COLLATE "C" NOT NULL,
    -- The whole entry, as JSON.
    entry        bytea NOT NULL,
    PRIMARY KEY (id, key)
);

CREATE INDEX ledger_entries_to_back_up ON ledger_entries (id) WHERE NOT is_backed_up;

-- The fold of each ledger. A transaction locks this row before it adds entries.
CREATE TABLE balances (
    id    text COLLATE "C" PRIMARY KEY,
    -- JSON.
    state bytea NOT NULL
) WITH (fillfactor = 80);
