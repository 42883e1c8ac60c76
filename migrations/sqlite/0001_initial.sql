-- The schema of release 0.1.0. Never edit this file: add a migration (CONTRIBUTING.md, "Migrations").
--
-- The schema mirrors the one in ../postgres, whose comments describe each table and column. The
-- comments here cover the differences (see also docs/design/store.md):
--   * A boolean is an INTEGER, and a `timestamptz` is milliseconds since 1970 unless noted.
--   * There is one shard, and foreign keys are enforced.
--   * SQLite uses a partial index only if the query repeats its condition in the same form.

-- ===========================================================================================================
-- Host-wide state: leases, workers, control changes and rollback detection.

CREATE TABLE schema_compatibility (
    version        INTEGER PRIMARY KEY,
    oldest_program INTEGER NOT NULL
) STRICT;

CREATE TABLE host_properties (
    name  TEXT PRIMARY KEY,
    value TEXT NOT NULL
) STRICT, WITHOUT ROWID;

-- Opening the data folder releases all leases and clears `workers` and `processes`.
CREATE TABLE leases (
    shard      INTEGER PRIMARY KEY,
    holder     BLOB CHECK (length(holder) = 16),
    term       INTEGER NOT NULL,
    writer_term INTEGER NOT NULL DEFAULT 0,
    expires_at INTEGER NOT NULL
) STRICT;

CREATE TABLE workers (
    id                 BLOB    PRIMARY KEY CHECK (length(id) = 16),
    name               TEXT    NOT NULL,
    address            TEXT,
    version            TEXT    NOT NULL,
    draining           INTEGER NOT NULL DEFAULT 0,
    fault_rank         INTEGER NOT NULL DEFAULT 2,
    open_spaces        INTEGER NOT NULL,
    connections        INTEGER NOT NULL,
    versions_committed INTEGER NOT NULL,
    expires_at         INTEGER NOT NULL,
    pause_version      INTEGER NOT NULL DEFAULT 0
) STRICT;

CREATE TABLE processes (
    id         BLOB    PRIMARY KEY CHECK (length(id) = 16),
    report     TEXT    NOT NULL,
    settings   TEXT    NOT NULL,
    expires_at INTEGER NOT NULL
) STRICT;

CREATE TABLE watermark (
    one        INTEGER PRIMARY KEY CHECK (one),
    checkpoint INTEGER NOT NULL,
    epoch      INTEGER NOT NULL,
    recovering INTEGER NOT NULL
) STRICT;

INSERT INTO watermark VALUES (true, 0, 0, false);

CREATE TABLE shard_writes (
    shard  INTEGER PRIMARY KEY,
    writes INTEGER NOT NULL
) STRICT;

CREATE TABLE retention_clock (
    id         INTEGER PRIMARY KEY CHECK (id = 1),
    version    INTEGER NOT NULL,
    uptime     INTEGER NOT NULL,
    period_end INTEGER NOT NULL,
    trusted    INTEGER NOT NULL,
    candidate  INTEGER NOT NULL,
    high_water INTEGER NOT NULL,
    observed   INTEGER NOT NULL
) STRICT;

CREATE TABLE outbox (
    -- AUTOINCREMENT, so that an id is never reused.
    id          INTEGER PRIMARY KEY AUTOINCREMENT,
    shard       INTEGER NOT NULL,
    kind        INTEGER NOT NULL,
    space       BLOB    NOT NULL,
    detached_by TEXT
) STRICT;

CREATE INDEX outbox_by_shard ON outbox (shard);
CREATE INDEX outbox_by_space ON outbox (space);
CREATE INDEX outbox_by_subscription ON outbox (detached_by) WHERE detached_by IS NOT NULL;

CREATE TABLE flush_requests (
    shard     INTEGER PRIMARY KEY,
    requested INTEGER NOT NULL DEFAULT 1,
    attempted INTEGER NOT NULL DEFAULT 0,
    succeeded INTEGER NOT NULL DEFAULT 0
) STRICT;

CREATE TABLE bucket_pause (
    one       INTEGER PRIMARY KEY CHECK (one),
    is_paused INTEGER NOT NULL,
    version   INTEGER NOT NULL
) STRICT;

INSERT INTO bucket_pause VALUES (true, false, 0);

-- ===========================================================================================================
-- Spaces and their versions.

-- Unlike on Postgres, the row contains the constitution, and version numbers follow the last
-- row of `versions`.
CREATE TABLE spaces (
    -- A number is never reused, so a new space cannot inherit the rows of one whose own row was lost.
    space                  INTEGER PRIMARY KEY AUTOINCREMENT,
    id                     BLOB    NOT NULL UNIQUE CHECK (length(id) = 32),
    shard                  INTEGER NOT NULL,
    is_hosted              INTEGER NOT NULL CHECK (is_hosted IN (0, 1)),
    constitution           BLOB    NOT NULL,
    read_key               TEXT,
    revision               INTEGER NOT NULL,
    backup_revision        INTEGER NOT NULL DEFAULT 0,
    bytes                  INTEGER NOT NULL DEFAULT 0,
    versions               INTEGER NOT NULL DEFAULT 0,
    file_bytes             INTEGER NOT NULL DEFAULT 0,
    waiting_bytes          INTEGER NOT NULL DEFAULT 0,
    outsider_bytes         INTEGER NOT NULL DEFAULT 0,
    reserved_bytes         INTEGER NOT NULL DEFAULT 0,
    reserved_until         INTEGER NOT NULL DEFAULT 0,
    last_payer             TEXT,
    reviewed_bytes         INTEGER NOT NULL DEFAULT 0,
    file_refs              INTEGER NOT NULL DEFAULT 0,
    created_at             INTEGER NOT NULL DEFAULT (unixepoch()),
    written_at             INTEGER,
    last_collection        INTEGER NOT NULL DEFAULT 0,
    last_account           INTEGER NOT NULL DEFAULT 0,
    last_note              INTEGER NOT NULL DEFAULT 0,

    -- The queues of the background jobs.
    unflushed_since        INTEGER,
    needs_compaction_since INTEGER,
    restore_priority       INTEGER,
    deleting_since         INTEGER,
    is_deletion_confirmed  INTEGER NOT NULL DEFAULT false,
    files_to_delete_since  INTEGER,
    files_to_fetch_since   INTEGER,
    scrubbed_at            INTEGER NOT NULL DEFAULT (unixepoch()),
    scrub_started_at       INTEGER,
    scrub_result           TEXT,
    restored_at            INTEGER,
    restored_versions      INTEGER,
    unrestorable_segments  TEXT,
    scrub_cursor           TEXT,
    is_damaged             INTEGER NOT NULL DEFAULT 0 CHECK (is_damaged IN (0, 1)),
    is_resized             INTEGER GENERATED ALWAYS AS (bytes + file_bytes <> reviewed_bytes),
    scrub_digest           INTEGER,
    skipped_scrubs         INTEGER,
    needs_listing          INTEGER NOT NULL DEFAULT 0,
    quarantine_of          BLOB    CHECK (length(quarantine_of) = 32),
    is_kept                INTEGER GENERATED ALWAYS AS (deleting_since IS NULL AND quarantine_of IS NULL),
    may_open               INTEGER GENERATED ALWAYS AS (is_hosted OR (restore_priority IS NOT NULL AND is_kept)),

    -- The references, and the state derived from them.
    by_operator            INTEGER NOT NULL DEFAULT 0 CHECK (by_operator IN (0, 1)),
    is_unclaimed           INTEGER NOT NULL DEFAULT 0 CHECK (is_unclaimed IN (0, 1)),
    is_carry_space         INTEGER NOT NULL DEFAULT 0 CHECK (is_carry_space IN (0, 1)),
    ingest_mode            INTEGER NOT NULL DEFAULT 0 CHECK (ingest_mode IN (0, 1)),
    retain_until           INTEGER,
    offline_since          INTEGER,
    delete_at              INTEGER,
    pass_key               TEXT
) STRICT;

CREATE TABLE tombstones (
    revision INTEGER NOT NULL DEFAULT 0,
    deleted_at INTEGER,
    digest   BLOB PRIMARY KEY CHECK (length(digest) = 32)
) STRICT, WITHOUT ROWID;

CREATE TABLE bucket_listings (
    shard          INTEGER PRIMARY KEY,
    started_at     INTEGER NOT NULL,
    unknown_spaces INTEGER NOT NULL
) STRICT;

CREATE INDEX spaces_to_flush ON spaces (shard, unflushed_since, space)
    WHERE deleting_since IS NULL AND unflushed_since IS NOT NULL;
CREATE INDEX spaces_to_restore ON spaces (shard, restore_priority, space)
    WHERE restore_priority IS NOT NULL;
CREATE INDEX spaces_to_compact ON spaces (shard, needs_compaction_since, space)
    WHERE needs_compaction_since IS NOT NULL;
CREATE INDEX spaces_to_delete ON spaces (shard, deleting_since, space)
    WHERE deleting_since IS NOT NULL;
CREATE INDEX spaces_to_scrub ON spaces (shard, scrubbed_at, space)
    WHERE is_kept AND restore_priority IS NULL;
CREATE INDEX spaces_in_scrub ON spaces (scrub_started_at) WHERE scrub_started_at IS NOT NULL;
CREATE INDEX spaces_to_back_up ON spaces (shard, space) WHERE backup_revision <> revision;
CREATE INDEX spaces_with_dropped_files ON spaces (shard, files_to_delete_since, space)
    WHERE is_hosted AND files_to_delete_since IS NOT NULL;
CREATE INDEX spaces_quarantined ON spaces (quarantine_of) WHERE quarantine_of IS NOT NULL;
CREATE INDEX spaces_by_pass_key ON spaces (pass_key) WHERE pass_key IS NOT NULL;
CREATE INDEX spaces_by_last_payer ON spaces (last_payer) WHERE last_payer IS NOT NULL;
CREATE INDEX spaces_resized ON spaces (space) WHERE is_resized;
CREATE INDEX spaces_unclaimed ON spaces (space) WHERE is_unclaimed;
CREATE INDEX spaces_by_delete_at ON spaces (shard, delete_at, space) WHERE delete_at IS NOT NULL;
CREATE INDEX spaces_with_files_to_fetch ON spaces (shard, files_to_fetch_since, space)
    WHERE is_hosted AND files_to_fetch_since IS NOT NULL;

CREATE TABLE read_keys (
    space    INTEGER NOT NULL REFERENCES spaces,
    read_key TEXT    NOT NULL,
    PRIMARY KEY (space, read_key)
) STRICT, WITHOUT ROWID;

CREATE TABLE collections (
    space      INTEGER NOT NULL REFERENCES spaces,
    collection INTEGER NOT NULL,
    name       TEXT    NOT NULL,
    items      INTEGER NOT NULL,
    sum        BLOB    NOT NULL CHECK (length(sum) = 32),
    shallow    BLOB    NOT NULL CHECK (length(shallow) = 40),
    PRIMARY KEY (space, collection),
    UNIQUE (space, name)
) STRICT, WITHOUT ROWID;

CREATE TABLE runs (
    space      INTEGER NOT NULL,
    collection INTEGER NOT NULL,
    first      BLOB    NOT NULL CHECK (length(first) = 40),
    items      INTEGER NOT NULL,
    sum        BLOB    NOT NULL CHECK (length(sum) = 32),
    shallow    BLOB    NOT NULL CHECK (length(shallow) = 40),
    PRIMARY KEY (space, collection, first),
    FOREIGN KEY (space, collection) REFERENCES collections
) STRICT, WITHOUT ROWID;

CREATE TABLE accounts (
    space   INTEGER NOT NULL REFERENCES spaces,
    account INTEGER NOT NULL,
    did     TEXT    NOT NULL,
    PRIMARY KEY (space, account),
    UNIQUE (space, did)
) STRICT, WITHOUT ROWID;

CREATE TABLE notes (
    space  INTEGER NOT NULL REFERENCES spaces,
    note   INTEGER NOT NULL,
    sha256 BLOB    NOT NULL CHECK (length(sha256) = 32),
    bytes  BLOB    NOT NULL,
    PRIMARY KEY (space, note),
    UNIQUE (space, sha256)
) STRICT;

CREATE TABLE versions (
    -- The rowid, so versions are numbered across all spaces.
    no             INTEGER PRIMARY KEY,
    space          INTEGER NOT NULL REFERENCES spaces,
    id             BLOB    NOT NULL CHECK (length(id) = 32),
    collection     INTEGER NOT NULL,
    timestamp      INTEGER NOT NULL CHECK (timestamp >= 0),
    key            BLOB    NOT NULL,
    seq            INTEGER NOT NULL CHECK (seq >= 0),
    genesis        BLOB    CHECK (length(genesis) = 32),
    account        INTEGER NOT NULL,
    retain         INTEGER NOT NULL CHECK (retain IN (0, 1)),
    deleted        INTEGER NOT NULL CHECK (deleted IN (0, 1)),
    always_shallow INTEGER NOT NULL CHECK (always_shallow IN (0, 1)),
    note           INTEGER,
    stub_bytes     INTEGER NOT NULL,
    body_bytes     INTEGER NOT NULL,
    checksum       INTEGER NOT NULL,
    -- The large columns come last, so that reading the others skips their overflow pages.
    envelope       BLOB    NOT NULL,
    body           BLOB,
    UNIQUE (space, id),
    FOREIGN KEY (space, collection) REFERENCES collections,
    FOREIGN KEY (space, account) REFERENCES accounts,
    FOREIGN KEY (space, note) REFERENCES notes
) STRICT;

CREATE UNIQUE INDEX versions_by_item ON versions (space, collection, timestamp, id);

CREATE TABLE records (
    space   INTEGER NOT NULL REFERENCES spaces,
    key     BLOB    NOT NULL,
    current INTEGER NOT NULL REFERENCES versions,
    first   INTEGER REFERENCES versions,
    PRIMARY KEY (space, key)
) STRICT, WITHOUT ROWID;

CREATE TABLE waiting (
    space    INTEGER NOT NULL REFERENCES spaces,
    since    INTEGER NOT NULL DEFAULT (unixepoch()),
    is_behind_refusal INTEGER NOT NULL,
    id       BLOB    NOT NULL,
    metadata BLOB    NOT NULL,
    version  BLOB,
    PRIMARY KEY (space, id)
) STRICT;
CREATE INDEX waiting_by_age ON waiting (since);

-- ===========================================================================================================
-- Segments in the bucket, and the changes that they do not reflect yet.

CREATE TABLE flush_queue (
    space       INTEGER NOT NULL REFERENCES spaces,
    version     INTEGER NOT NULL REFERENCES versions,
    since       INTEGER NOT NULL,
    is_requeued INTEGER NOT NULL DEFAULT 0 CHECK (is_requeued IN (0, 1)),
    in_bucket   INTEGER NOT NULL DEFAULT 0 CHECK (in_bucket IN (0, 1)),
    PRIMARY KEY (space, version)
) STRICT, WITHOUT ROWID;

CREATE TABLE dropped_bodies (
    space   INTEGER NOT NULL REFERENCES spaces,
    version INTEGER NOT NULL REFERENCES versions,
    since   INTEGER NOT NULL,
    PRIMARY KEY (space, version)
) STRICT, WITHOUT ROWID;

CREATE TABLE removed_versions (
    space INTEGER NOT NULL REFERENCES spaces,
    id    BLOB    NOT NULL CHECK (length(id) = 32),
    since INTEGER NOT NULL,
    PRIMARY KEY (space, id)
) STRICT, WITHOUT ROWID;

CREATE TABLE store_writers (
    space        INTEGER NOT NULL REFERENCES spaces,
    term         INTEGER NOT NULL,
    writer       BLOB    NOT NULL CHECK (length(writer) = 16),
    last_counter INTEGER NOT NULL DEFAULT 0,
    announced    INTEGER NOT NULL DEFAULT 0 CHECK (announced IN (0, 1)),
    is_closed    INTEGER NOT NULL DEFAULT 0 CHECK (is_closed IN (0, 1)),
    PRIMARY KEY (space, term),
    UNIQUE (space, writer)
) STRICT, WITHOUT ROWID;

CREATE TABLE segments (
    space    INTEGER NOT NULL REFERENCES spaces,
    writer   BLOB    NOT NULL CHECK (length(writer) = 16),
    counter  INTEGER NOT NULL,
    name     TEXT    NOT NULL,
    bytes    INTEGER NOT NULL,
    versions BLOB    NOT NULL CHECK (length(versions) % 32 = 0),
    PRIMARY KEY (space, writer, counter)
) STRICT;

CREATE TABLE replaced_segments (
    space   INTEGER NOT NULL REFERENCES spaces,
    writer  BLOB    NOT NULL CHECK (length(writer) = 16),
    counter INTEGER NOT NULL,
    name    TEXT    NOT NULL,
    PRIMARY KEY (space, writer, counter, name)
) STRICT, WITHOUT ROWID;

-- ===========================================================================================================
-- Files that whole versions reference.

CREATE TABLE files (
    space       INTEGER NOT NULL REFERENCES spaces,
    id          BLOB    NOT NULL CHECK (length(id) = 32),
    size        INTEGER NOT NULL CHECK (size > 0),
    ref_count   INTEGER NOT NULL CHECK (ref_count >= 0),
    stage       INTEGER NOT NULL CHECK (stage BETWEEN 0 AND 4),
    since       INTEGER NOT NULL,
    is_complete INTEGER NOT NULL DEFAULT 0 CHECK (is_complete IN (0, 1)),
    writer      BLOB    CHECK (length(writer) = 16),
    upload      TEXT,
    part_bytes  INTEGER NOT NULL DEFAULT 0,
    PRIMARY KEY (space, id, size)
) STRICT, WITHOUT ROWID;

CREATE INDEX files_to_fetch ON files (space, since, id, size) WHERE stage = 0;
CREATE INDEX files_stored ON files (space, id) WHERE stage = 1;
CREATE INDEX files_to_delete ON files (space, since, id, size) WHERE stage >= 3;

CREATE TABLE file_parts (
    space INTEGER NOT NULL REFERENCES spaces,
    id    BLOB    NOT NULL,
    size  INTEGER NOT NULL,
    part  INTEGER NOT NULL,
    tag   TEXT    NOT NULL,
    PRIMARY KEY (space, id, size, part)
) STRICT, WITHOUT ROWID;

CREATE TABLE file_refs (
    space   INTEGER NOT NULL REFERENCES spaces,
    version INTEGER NOT NULL,
    id      BLOB    NOT NULL,
    size    INTEGER NOT NULL,
    PRIMARY KEY (space, version, id)
) STRICT, WITHOUT ROWID;

CREATE TABLE withheld_versions (
    space   INTEGER NOT NULL REFERENCES spaces,
    version INTEGER NOT NULL,
    PRIMARY KEY (space, version)
) STRICT, WITHOUT ROWID;

-- ===========================================================================================================
-- Subscriptions, the references that keep spaces hosted, and the operator's records.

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

-- ===========================================================================================================
-- Prepaid balances.

CREATE TABLE ledger_entries (
    id    TEXT NOT NULL,
    key   TEXT NOT NULL,
    name  TEXT NOT NULL,
    entry BLOB NOT NULL,
    PRIMARY KEY (id, key)
) STRICT, WITHOUT ROWID;

CREATE UNIQUE INDEX ledger_entries_by_name ON ledger_entries (id, name);
CREATE INDEX ledger_entries_by_key ON ledger_entries (key);

CREATE TABLE balances (
    id    TEXT NOT NULL PRIMARY KEY,
    state BLOB NOT NULL
) STRICT, WITHOUT ROWID;

-- ===========================================================================================================
-- The shared-space limit for shared spaces.

CREATE TABLE space_users (
    is_writer INTEGER NOT NULL,
    space     BLOB    NOT NULL CHECK (length(space) = 32),
    hash      BLOB    NOT NULL CHECK (length(hash) = 16),
    day       INTEGER NOT NULL,
    PRIMARY KEY (is_writer, space, hash)
) STRICT, WITHOUT ROWID;

CREATE INDEX space_users_by_day ON space_users (day);

CREATE TABLE shared_space_limits (
    space          BLOB    NOT NULL PRIMARY KEY CHECK (length(space) = 32),
    stage          INTEGER NOT NULL CHECK (stage BETWEEN 0 AND 3),
    since          INTEGER NOT NULL,
    until          INTEGER NOT NULL,
    under_since    INTEGER,
    clearing_since INTEGER,
    unserved_since INTEGER,
    over_writers   INTEGER NOT NULL,
    over_bytes     INTEGER NOT NULL,
    is_stopped     INTEGER NOT NULL GENERATED ALWAYS AS (stage = 1) STORED
) STRICT, WITHOUT ROWID;

-- ===========================================================================================================
-- The confirmed addresses that receive reminders.

CREATE TABLE recipients (
    id              BLOB    NOT NULL PRIMARY KEY CHECK (length(id) = 32),
    unsubscribe_key BLOB    NOT NULL CHECK (length(unsubscribe_key) = 32),
    address_key     BLOB    NOT NULL CHECK (length(address_key) = 32),
    subscription    TEXT    NOT NULL,
    source          TEXT    NOT NULL,
    revision        INTEGER NOT NULL,
    claimed_until   INTEGER NOT NULL DEFAULT 0,
    sealed          BLOB    NOT NULL
) STRICT, WITHOUT ROWID;

CREATE INDEX recipients_by_subscription ON recipients (subscription);
CREATE INDEX recipients_by_unsubscribe_key ON recipients (unsubscribe_key);
CREATE INDEX recipients_by_address_key ON recipients (address_key);

-- ===========================================================================================================
-- The relay mailbox and the short links that it serves.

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

-- ===========================================================================================================
-- The operators' decisions, sessions and audit log.

CREATE TABLE decisions (
    revision        INTEGER NOT NULL,
    kind            INTEGER NOT NULL,
    name            TEXT    NOT NULL,
    id              BLOB    NOT NULL UNIQUE CHECK (length(id) = 32),
    suspended_space BLOB    UNIQUE,
    document        BLOB    NOT NULL,
    PRIMARY KEY (kind, name)
) STRICT;

CREATE TABLE audit_log (
    number     INTEGER NOT NULL PRIMARY KEY,
    started_at INTEGER NOT NULL,
    actor      TEXT    NOT NULL,
    call       TEXT    NOT NULL,
    subject    TEXT,
    detail     TEXT,
    ended_at   INTEGER,
    error      TEXT
) STRICT;

CREATE INDEX audit_log_by_time ON audit_log (started_at);

CREATE TABLE console_sessions (
    expires_at INTEGER NOT NULL,
    id         BLOB    NOT NULL PRIMARY KEY CHECK (length(id) = 32)
) STRICT, WITHOUT ROWID;

CREATE TABLE pending_accounts (
    requested_at INTEGER NOT NULL,
    account      TEXT    NOT NULL PRIMARY KEY,
    source       TEXT    NOT NULL
) STRICT, WITHOUT ROWID;

CREATE TABLE last_connections (
    space        INTEGER NOT NULL PRIMARY KEY,
    connected_at INTEGER NOT NULL
) STRICT;
