-- Subscriptions, and the references that keep spaces hosted (08 §11).
--
-- These tables refer to spaces by id, because a referenced space may have no row yet or may still
-- be being deleted.

-- One row per payer (08 §4, §8).
CREATE TABLE subscriptions (
    paid_until      bigint NOT NULL,
    created_at      bigint NOT NULL,
    -- When the balance runs out, and when its grace ends. Copied from `balances` for queries.
    depleted_at     bigint NOT NULL DEFAULT 0,
    lapses_at       bigint NOT NULL DEFAULT 0,
    -- The size of its spaces at the last review.
    bytes           bigint NOT NULL DEFAULT 0,
    -- When a free account is idle unless it syncs or signs a request. NULL if it never is.
    idle_at         bigint,
    -- When the sweep must next look at it, according to its last review.
    sweep_at        bigint,
    -- The latest deletion date that it was given, whether its service has ended, and whether it
    -- has a monthly payment. Copied from `details` for queries.
    kept_until      bigint  NOT NULL,
    is_ended        boolean NOT NULL,
    has_renewal     boolean NOT NULL,
    -- The time offline of its spaces is charged from the first of these times until the second. Also
    -- copied from `details`.
    excused_until   bigint NOT NULL DEFAULT 0,
    charged_until   bigint NOT NULL DEFAULT 0,
    -- Incremented by every change.
    revision        bigint NOT NULL CHECK (revision >= 0),
    -- When the unpaid invoice was issued, if there is one.
    invoice_at      bigint,
    -- An individual quota in bytes, which overrides the default.
    quota           bigint,
    -- A P-256 DID, or "space:" and a space's id.
    id              text COLLATE "C" PRIMARY KEY,
    -- The attached carry space, or the synthetic one of a self-funded space.
    carry_space     bytea CHECK (octet_length(carry_space) = 32),
    -- The fields that no statement inspects, as JSON.
    details         bytea NOT NULL
) WITH (fillfactor = 80);

CREATE INDEX subscriptions_to_sweep ON subscriptions (sweep_at, id) WHERE sweep_at IS NOT NULL;
-- Covers the search for unpaid subscriptions, by kind (account or space) and end of the paid period.
CREATE INDEX subscriptions_by_end
    ON subscriptions (substr(id, 1, 1), greatest(paid_until, depleted_at))
    INCLUDE (id, paid_until, created_at, depleted_at, lapses_at);
CREATE INDEX subscriptions_by_carry_space ON subscriptions (carry_space)
    WHERE carry_space IS NOT NULL;
CREATE INDEX subscriptions_by_kept_until ON subscriptions (kept_until) WHERE kept_until > 0;
CREATE INDEX subscriptions_by_size ON subscriptions (bytes) WHERE bytes > 0;
CREATE INDEX subscriptions_with_renewal ON subscriptions (id) WHERE has_renewal;

-- The queue of subscriptions whose usage, charge and quota must be reviewed.
CREATE TABLE reviews (
    -- Three queues, each of which is served in this order. After a change to the subscription it is
    -- negative: the time of the change minus 2^40. After a change of policy it is 1. Otherwise it is a
    -- deadline.
    due_at   bigint NOT NULL,
    -- Incremented by every request, so that one that arrives during a review is not lost.
    requests bigint NOT NULL DEFAULT 0,
    id       text COLLATE "C" PRIMARY KEY
);

CREATE INDEX reviews_by_due_at ON reviews (due_at);

-- A subscription's last size on each day on which it changed.
CREATE TABLE usage_history (
    -- The start of the day in UTC.
    day   bigint NOT NULL,
    bytes bigint NOT NULL,
    id    text COLLATE "C" NOT NULL,
    PRIMARY KEY (id, day)
);

CREATE INDEX usage_history_by_day ON usage_history (day);

-- What each payer has recently used (`RecentUsage`). It is not backed up.
CREATE TABLE payer_usage (
    hour            bigint NOT NULL DEFAULT 0,
    personal_egress bigint NOT NULL DEFAULT 0,
    shared_egress   bigint NOT NULL DEFAULT 0,
    joined_egress   bigint NOT NULL DEFAULT 0,
    public_egress   bigint NOT NULL DEFAULT 0,
    personal_writes bigint NOT NULL DEFAULT 0,
    shared_writes   bigint NOT NULL DEFAULT 0,
    joined_writes   bigint NOT NULL DEFAULT 0,
    public_writes   bigint NOT NULL DEFAULT 0,
    cpu             bigint NOT NULL DEFAULT 0,
    paid_basis      bigint NOT NULL DEFAULT 0,
    -- When its minimum rate will have caught up with its slowed traffic, in milliseconds since 1970.
    backlog_until   bigint NOT NULL DEFAULT 0,
    slowed_at       bigint NOT NULL DEFAULT 0,
    refused_at      bigint NOT NULL DEFAULT 0,
    -- What counted toward its ceiling at its last reservation.
    kept_bytes      bigint NOT NULL DEFAULT 0,
    -- What it has reserved for deletes and access changes since it last had room.
    overdrawn_bytes bigint NOT NULL DEFAULT 0,
    -- What it kept at its first reservation after the paid plan that ended at `paid_plan_ended_at`.
    paid_bytes         bigint NOT NULL DEFAULT 0,
    paid_plan_ended_at bigint NOT NULL DEFAULT 0,
    -- A subscription. A space that the operator added is its own payer.
    id              text COLLATE "C" PRIMARY KEY
) WITH (fillfactor = 70);

CREATE INDEX payer_usage_limited ON payer_usage (id) WHERE slowed_at > 0 OR refused_at > 0;

-- The payers that use the most memory and sockets on each worker.
CREATE TABLE worker_usage (
    memory  bigint NOT NULL,
    sockets bigint NOT NULL,
    worker  bytea  NOT NULL,
    id      text COLLATE "C" NOT NULL,
    PRIMARY KEY (worker, id)
);

-- The accounts that are or recently were over the free quota (08 §17).
CREATE TABLE quota_notices (
    since     bigint NOT NULL,
    -- When spaces begin to be withheld.
    until     bigint NOT NULL,
    -- When the row is deleted, unless a review finds the account over its quota again.
    clears_at bigint NOT NULL,
    account   text COLLATE "C" PRIMARY KEY
);

CREATE INDEX quota_notices_by_clears_at ON quota_notices (clears_at);

-- The host records (`RecordKind`) whose latest change the bucket lacks.
CREATE TABLE pending_backups (
    -- The record's current revision, or the revision at which it was deleted.
    revision        bigint  NOT NULL,
    -- The latest revision that the bucket is known to have. NULL before the first backup.
    backup_revision bigint,
    is_deletion     boolean NOT NULL,
    -- A `RecordKey`.
    key             text COLLATE "C" PRIMARY KEY
);

-- Accepted signed requests, for replay protection (08 §5.3).
CREATE TABLE accepted_requests (
    expires_at bigint NOT NULL,
    key        bytea  PRIMARY KEY CHECK (octet_length(key) = 32)
);

CREATE INDEX accepted_requests_by_expiry ON accepted_requests (expires_at);

-- Carry spaces that a subscription has attached.
CREATE TABLE carry_spaces (
    -- When a status response first reported the carry space at its quota. NULL while it is below.
    quota_reached_at bigint,
    -- Whether the account is suspended, or the service of all its subscriptions has ended. Its
    -- references then host nothing, but retain their spaces.
    is_paused        boolean NOT NULL,
    carry_space      bytea PRIMARY KEY CHECK (octet_length(carry_space) = 32),
    -- The account's DID. Empty for the synthetic carry space of a self-funded space.
    account          text COLLATE "C" NOT NULL,
    -- For recreating the space's row after a deletion.
    read_key         text COLLATE "C",
    constitution     bytea NOT NULL
);

CREATE INDEX carry_spaces_by_account ON carry_spaces (account);

-- The valid passes in those carry spaces.
CREATE TABLE passes (
    -- Numbers the passes in the order they were first seen.
    pass         bigint GENERATED ALWAYS AS IDENTITY,
    -- Whether the pass is waiting for free quota or is withheld, in which case it hosts nothing.
    is_waiting   boolean NOT NULL,
    -- Set while the pass is withheld: the size of the space when that began.
    withheld_bytes bigint,
    -- Set while a withheld pass still retains the space: when and why its service ended.
    ended_at     bigint,
    end_cause    text COLLATE "C",
    -- Whether the row has outlived its record.
    is_withdrawn boolean NOT NULL DEFAULT false,
    -- The read key that the account held when it wrote the pass, if the pass says so.
    reader_key   text COLLATE "C",
    carry_space  bytea NOT NULL,
    -- The id of the referenced space.
    space        bytea NOT NULL CHECK (octet_length(space) = 32),
    -- The key of the pass's record.
    key          text COLLATE "C" NOT NULL,
    -- For creating the space's row.
    read_key     text COLLATE "C",
    constitution bytea NOT NULL,
    PRIMARY KEY (carry_space, key)
);

CREATE INDEX passes_by_space ON passes (space, is_waiting);
CREATE INDEX passes_self_funded ON passes (space) WHERE key = 'own';

-- The accounts that a space's access history has removed, and the read keys that it has replaced. If
-- there is such a key, also the members, whose passes host the space whatever key they hold.
CREATE TABLE readers (
    is_removed boolean NOT NULL,
    space      bytea NOT NULL CHECK (octet_length(space) = 32),
    did        text COLLATE "C" NOT NULL,
    PRIMARY KEY (space, did)
);

-- The queue of carry space records that may be passes and have changed since they were processed.
CREATE TABLE changed_passes (
    -- The position in the queue.
    change      bigint GENERATED ALWAYS AS IDENTITY,
    -- The carry space's shard.
    shard       integer NOT NULL,
    -- The same version was queued again. Processing may already have started, so the next
    -- completion only clears this flag.
    is_requeued boolean NOT NULL DEFAULT false,
    carry_space bytea   NOT NULL,
    -- The id of the record's current version.
    version     bytea   NOT NULL CHECK (octet_length(version) = 32),
    key         text COLLATE "C" NOT NULL,
    PRIMARY KEY (carry_space, key)
);

CREATE INDEX changed_passes_by_shard ON changed_passes (shard, change);

-- Rate limits that all processes share. The leader deletes expired rows.
CREATE TABLE rate_limits (
    -- When the full burst is available again, in microseconds since 1970.
    refilled_at bigint NOT NULL,
    -- A keyed hash of the limit's name and the address or subscription.
    key         bytea  PRIMARY KEY CHECK (octet_length(key) = 32)
);
