-- Subscriptions, the references that keep spaces hosted, and the operator's records. See
-- ../postgres/0005_hosting.sql for the meaning of each column.

CREATE TABLE subscriptions (
    id              TEXT    NOT NULL PRIMARY KEY,
    paid_until      INTEGER NOT NULL,
    created_at      INTEGER NOT NULL,
    depleted_at     INTEGER NOT NULL DEFAULT 0,
    lapses_at       INTEGER NOT NULL DEFAULT 0,
    bytes           INTEGER NOT NULL DEFAULT 0,
    idle_at         INTEGER,
    sweep_at        INTEGER,
    kept_until      INTEGER NOT NULL,
    is_ended        INTEGER NOT NULL CHECK (is_ended IN (0, 1)),
    has_renewal     INTEGER NOT NULL CHECK (has_renewal IN (0, 1)),
    excused_until   INTEGER NOT NULL DEFAULT 0,
    charged_until   INTEGER NOT NULL DEFAULT 0,
    revision        INTEGER NOT NULL CHECK (revision >= 0),
    invoice_at      INTEGER,
    quota           INTEGER,
    carry_space     BLOB    CHECK (length(carry_space) = 32),
    details         BLOB    NOT NULL
) STRICT, WITHOUT ROWID;

CREATE INDEX subscriptions_to_sweep ON subscriptions (sweep_at, id) WHERE sweep_at IS NOT NULL;
CREATE INDEX subscriptions_by_end ON subscriptions
    (substr(id, 1, 1), max(paid_until, depleted_at), paid_until, created_at, depleted_at, lapses_at);
CREATE INDEX subscriptions_by_carry_space ON subscriptions (carry_space)
    WHERE carry_space IS NOT NULL;
CREATE INDEX subscriptions_by_kept_until ON subscriptions (kept_until) WHERE kept_until > 0;
CREATE INDEX subscriptions_by_size ON subscriptions (bytes) WHERE bytes > 0;
CREATE INDEX subscriptions_with_renewal ON subscriptions (id) WHERE has_renewal;

CREATE TABLE reviews (
    id       TEXT    NOT NULL PRIMARY KEY,
    due_at   INTEGER NOT NULL,
    requests INTEGER NOT NULL DEFAULT 0
) STRICT, WITHOUT ROWID;

CREATE INDEX reviews_by_due_at ON reviews (due_at);

CREATE TABLE usage_history (
    id    TEXT    NOT NULL,
    day   INTEGER NOT NULL,
    bytes INTEGER NOT NULL,
    PRIMARY KEY (id, day)
) STRICT, WITHOUT ROWID;

CREATE INDEX usage_history_by_day ON usage_history (day);

CREATE TABLE payer_usage (
    id                 TEXT    PRIMARY KEY,
    hour               INTEGER NOT NULL DEFAULT 0,
    personal_egress    INTEGER NOT NULL DEFAULT 0,
    shared_egress      INTEGER NOT NULL DEFAULT 0,
    joined_egress      INTEGER NOT NULL DEFAULT 0,
    public_egress      INTEGER NOT NULL DEFAULT 0,
    personal_writes    INTEGER NOT NULL DEFAULT 0,
    shared_writes      INTEGER NOT NULL DEFAULT 0,
    joined_writes      INTEGER NOT NULL DEFAULT 0,
    public_writes      INTEGER NOT NULL DEFAULT 0,
    cpu                INTEGER NOT NULL DEFAULT 0,
    paid_basis         INTEGER NOT NULL DEFAULT 0,
    backlog_until      INTEGER NOT NULL DEFAULT 0,
    slowed_at          INTEGER NOT NULL DEFAULT 0,
    refused_at         INTEGER NOT NULL DEFAULT 0,
    kept_bytes         INTEGER NOT NULL DEFAULT 0,
    overdrawn_bytes    INTEGER NOT NULL DEFAULT 0,
    paid_bytes         INTEGER NOT NULL DEFAULT 0,
    paid_plan_ended_at INTEGER NOT NULL DEFAULT 0
) STRICT, WITHOUT ROWID;

CREATE INDEX payer_usage_limited ON payer_usage (id) WHERE slowed_at > 0 OR refused_at > 0;

CREATE TABLE worker_usage (
    worker  BLOB    NOT NULL,
    id      TEXT    NOT NULL,
    memory  INTEGER NOT NULL,
    sockets INTEGER NOT NULL,
    PRIMARY KEY (worker, id)
) STRICT, WITHOUT ROWID;

CREATE TABLE quota_notices (
    account   TEXT    NOT NULL PRIMARY KEY,
    since     INTEGER NOT NULL,
    until     INTEGER NOT NULL,
    clears_at INTEGER NOT NULL
) STRICT, WITHOUT ROWID;

CREATE INDEX quota_notices_by_clears_at ON quota_notices (clears_at);

CREATE TABLE pending_backups (
    key             TEXT    NOT NULL PRIMARY KEY,
    revision        INTEGER NOT NULL,
    backup_revision INTEGER,
    is_deletion     INTEGER NOT NULL CHECK (is_deletion IN (0, 1))
) STRICT, WITHOUT ROWID;

CREATE TABLE accepted_requests (
    key        BLOB    NOT NULL PRIMARY KEY CHECK (length(key) = 32),
    expires_at INTEGER NOT NULL
) STRICT, WITHOUT ROWID;

CREATE INDEX accepted_requests_by_expiry ON accepted_requests (expires_at);

CREATE TABLE carry_spaces (
    carry_space      BLOB    NOT NULL PRIMARY KEY CHECK (length(carry_space) = 32),
    account          TEXT    NOT NULL,
    is_paused        INTEGER NOT NULL CHECK (is_paused IN (0, 1)),
    quota_reached_at INTEGER,
    read_key         TEXT,
    constitution     BLOB    NOT NULL
) STRICT;

CREATE INDEX carry_spaces_by_account ON carry_spaces (account);

CREATE TABLE passes (
    pass         INTEGER PRIMARY KEY,
    carry_space  BLOB    NOT NULL REFERENCES carry_spaces,
    key          TEXT    NOT NULL,
    space        BLOB    NOT NULL CHECK (length(space) = 32),
    is_waiting   INTEGER NOT NULL CHECK (is_waiting IN (0, 1)),
    withheld_bytes INTEGER,
    ended_at     INTEGER,
    end_cause    TEXT,
    is_withdrawn INTEGER NOT NULL DEFAULT false,
    reader_key   TEXT,
    read_key     TEXT,
    constitution BLOB    NOT NULL,
    UNIQUE (carry_space, key)
) STRICT;

-- To search the second column, a query must say `is_waiting = false`, not `NOT is_waiting`.
CREATE INDEX passes_by_space ON passes (space, is_waiting);
CREATE INDEX passes_self_funded ON passes (space) WHERE key = 'own';

CREATE TABLE readers (
    is_removed INTEGER NOT NULL,
    space      BLOB NOT NULL CHECK (length(space) = 32),
    did        TEXT NOT NULL,
    PRIMARY KEY (space, did)
) STRICT, WITHOUT ROWID;

CREATE TABLE changed_passes (
    change      INTEGER PRIMARY KEY,
    carry_space BLOB    NOT NULL REFERENCES carry_spaces,
    key         TEXT    NOT NULL,
    version     BLOB    NOT NULL CHECK (length(version) = 32),
    is_requeued INTEGER NOT NULL DEFAULT 0 CHECK (is_requeued IN (0, 1)),
    UNIQUE (carry_space, key)
) STRICT;

-- Lists one carry space's changes in queue order, because every index ends with the rowid.
CREATE INDEX changed_passes_by_carry_space ON changed_passes (carry_space);

CREATE TABLE rate_limits (
    refilled_at INTEGER NOT NULL,
    key         BLOB    NOT NULL PRIMARY KEY CHECK (length(key) = 32)
) STRICT, WITHOUT ROWID;
