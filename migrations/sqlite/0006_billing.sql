-- Prepaid balances. See ../postgres/0006_billing.sql for the meaning of each column.

CREATE TABLE ledger_entries (
    id           TEXT    NOT NULL,
    key          TEXT    NOT NULL,
    is_backed_up INTEGER NOT NULL,
    entry        BLOB    NOT NULL,
    PRIMARY KEY (id, key)
) STRICT, WITHOUT ROWID;

CREATE INDEX ledger_entries_to_back_up ON ledger_entries (id) WHERE NOT is_backed_up;

CREATE TABLE balances (
    id    TEXT NOT NULL PRIMARY KEY,
    state BLOB NOT NULL
) STRICT, WITHOUT ROWID;
