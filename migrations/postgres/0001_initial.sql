-- The schema of release 0.1.0. Never edit this file: add a migration (CONTRIBUTING.md, "Migrations").
--
-- Conventions for all migrations (see docs/design/store.md):
--   * Text that is indexed or compared uses COLLATE "C", so no index depends on the system's locale.
--   * A `bigint` time is in seconds since 1970, unless noted.
--   * Fixed-width columns come first in the large tables, to avoid padding.
--   * There are no foreign keys, because each would cost a lookup per written row. A writer locks
--     the space's row first, and only uses numbers that it has read since.

-- ===========================================================================================================
-- Host-wide state: sharding, leases, workers, control changes and rollback detection.

-- A single row, written by the first `migrate`.
CREATE TABLE deployment (
    one    boolean PRIMARY KEY DEFAULT true CHECK (one),
    -- A space's shard is the first 8 bytes of its id, big-endian, modulo this.
    shards integer NOT NULL CHECK (shards > 0)
);

-- Programs whose last migration is `oldest_program` or later still work after migration `version`.
-- A migration without a row is incompatible with all older programs.
CREATE TABLE schema_compatibility (
    version        bigint PRIMARY KEY,
    oldest_program bigint NOT NULL
);

-- Named values, such as the host's DID.
CREATE TABLE host_properties (
    name  text COLLATE "C" PRIMARY KEY,
    value text COLLATE "C" NOT NULL
);

-- The owner of each shard.
CREATE TABLE leases (
    shard      integer     PRIMARY KEY,
    -- NULL after a release.
    holder     bytea       CHECK (octet_length(holder) = 16),
    term       bigint      NOT NULL,
    -- The earliest term whose store writers may be used again. Every term since has ended with a handover.
    writer_term bigint     NOT NULL DEFAULT 0,
    -- A lease renewed in the future counts as expired: the clock has been set back since.
    renewed_at timestamptz NOT NULL DEFAULT clock_timestamp(),
    expires_at timestamptz NOT NULL
);

-- The write fence's predicate, which Postgres inlines. The fault test replaces it to show that its
-- checker detects unfenced writes.
CREATE FUNCTION lease_is_current(lease leases, holder bytea, term bigint) RETURNS boolean
    LANGUAGE sql IMMUTABLE AS 'SELECT lease.holder = holder AND lease.term = term';

-- The worker registry. `id` is the worker's `leases.holder`.
CREATE TABLE workers (
    id                 bytea       PRIMARY KEY CHECK (octet_length(id) = 16),
    name               text        NOT NULL,
    address            text,
    version            text        NOT NULL,
    draining           boolean     NOT NULL DEFAULT false,
    -- A `Rank`. Shards go to the workers with the lowest. A new worker has the highest.
    fault_rank         bigint      NOT NULL DEFAULT 2,
    open_spaces        bigint      NOT NULL,
    connections        bigint      NOT NULL,
    versions_committed bigint      NOT NULL,
    -- The heartbeat expires by the same rules as a lease.
    renewed_at         timestamptz NOT NULL DEFAULT clock_timestamp(),
    expires_at         timestamptz NOT NULL,
    -- The version of `bucket_pause` that the worker has applied.
    pause_version      bigint      NOT NULL DEFAULT 0
);

-- What each process reports about itself. A process with a worker has that worker's id.
CREATE TABLE processes (
    id         bytea       PRIMARY KEY CHECK (octet_length(id) = 16),
    -- A `ProcessReport`, as JSON.
    report     text        NOT NULL,
    -- The settings on which all processes should agree, as JSON.
    settings   text        NOT NULL,
    -- The report expires by the same rules as a lease.
    renewed_at timestamptz NOT NULL DEFAULT clock_timestamp(),
    expires_at timestamptz NOT NULL
);

-- Counters that reveal a rollback of this database (`RollbackDetector`). A single row.
CREATE TABLE watermark (
    one        boolean PRIMARY KEY CHECK (one),
    -- Incremented before each change to the bucket. The bucket stores a copy of this counter.
    checkpoint bigint  NOT NULL,
    -- Incremented when a recovery begins.
    epoch      bigint  NOT NULL,
    -- The bucket's spaces and subscriptions have yet to be merged.
    recovering boolean NOT NULL
);

INSERT INTO watermark VALUES (true, 0, 0, false);

-- Counts acquisitions of a shard's lease and commits of versions under it. Separate from `leases`,
-- so that a commit never locks a row that lease renewal needs.
CREATE TABLE shard_writes (
    shard  integer PRIMARY KEY,
    writes bigint  NOT NULL
);

-- The clock that deletion deadlines are compared with (`ClockState`). At most one row.
CREATE TABLE retention_clock (
    id         bigint PRIMARY KEY CHECK (id = 1),
    version    bigint NOT NULL,
    uptime     bigint NOT NULL,
    period_end bigint NOT NULL,
    trusted    bigint NOT NULL,
    candidate  bigint NOT NULL,
    high_water bigint NOT NULL,
    observed   bigint NOT NULL
);

-- Changes to spaces that the shard's owner has yet to apply (`Control`).
CREATE TABLE outbox (
    id          bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    shard       integer  NOT NULL,
    -- A `ChangeKind`.
    kind        smallint NOT NULL,
    -- The space's id.
    space       bytea    NOT NULL,
    -- The subscription whose detach waits for this space. Recorded here because the detach has
    -- deleted the subscription's passes.
    detached_by text COLLATE "C"
);

CREATE INDEX outbox_by_shard ON outbox (shard);
CREATE INDEX outbox_by_space ON outbox (space);
CREATE INDEX outbox_by_subscription ON outbox (detached_by) WHERE detached_by IS NOT NULL;

-- Each shard's `FlushStatus`.
CREATE TABLE flush_requests (
    shard     integer PRIMARY KEY,
    requested bigint  NOT NULL DEFAULT 1,
    attempted bigint  NOT NULL DEFAULT 0,
    succeeded bigint  NOT NULL DEFAULT 0
);

-- The `PauseState`. A single row.
CREATE TABLE bucket_pause (
    one       boolean PRIMARY KEY CHECK (one),
    is_paused boolean NOT NULL,
    version   bigint  NOT NULL
);

INSERT INTO bucket_pause VALUES (true, false, 0);

-- ===========================================================================================================
-- Spaces and their versions.
--
-- `space` is the number that this database assigned to a space. It comes first in the key of every
-- per-space table, so that a distributed Postgres can partition by it. Versions, collections,
-- accounts and notes are numbered within their space. Data that the protocol hashes is stored as
-- bytes, because `json` would not preserve it. Envelopes, notes, bodies and record keys are packed
-- (`store/src/packing.rs`).

-- Every space that is or was hosted, until its deletion has finished.
CREATE TABLE spaces (
    space                  bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    -- The total size and number of its versions, maintained by commits.
    bytes                  bigint NOT NULL DEFAULT 0,
    versions               bigint NOT NULL DEFAULT 0,
    -- The size of its stored files, their chunk lists, and the uploaded parts of incomplete files.
    file_bytes             bigint NOT NULL DEFAULT 0,
    -- The size of its members' waiting versions, and the part of `bytes` that non-members added
    -- without effect. Neither is billed.
    waiting_bytes          bigint NOT NULL DEFAULT 0,
    outsider_bytes         bigint NOT NULL DEFAULT 0,
    -- Until `reserved_until`, the space counts with at least this size toward its payer's ceiling.
    reserved_bytes         bigint NOT NULL DEFAULT 0,
    reserved_until         bigint NOT NULL DEFAULT 0,
    -- `bytes + file_bytes` when reviews of its subscriptions were last requested.
    reviewed_bytes         bigint NOT NULL DEFAULT 0,
    -- The number of its rows in `file_refs`. At 0, dropping a body skips that table.
    file_refs              bigint NOT NULL DEFAULT 0,
    -- Incremented by every change that the metadata backup (`host/carried/…`) must reflect.
    revision               bigint NOT NULL,
    -- The revision at which that backup was last written or deleted.
    backup_revision        bigint NOT NULL DEFAULT 0,
    -- When the row was created, in seconds since 1970.
    created_at             bigint NOT NULL DEFAULT extract(epoch FROM now())::bigint,
    -- When a device last added a version, in seconds since 1970. A restore does not recover it.
    written_at             bigint,
    -- The last numbers allocated within the space.
    last_version           bigint NOT NULL DEFAULT 0,
    last_collection        integer NOT NULL DEFAULT 0,
    last_account           integer NOT NULL DEFAULT 0,
    last_note              integer NOT NULL DEFAULT 0,
    shard                  integer NOT NULL,

    -- The queues of the background jobs. NULL means that the space is not in that queue.
    -- `since` of its first row in `flush_queue`.
    unflushed_since        timestamptz,
    -- When its segments first needed rewriting, for example because a body was dropped.
    needs_compaction_since timestamptz,
    -- Set while it needs a restore: the time of its last write according to the bucket. Spaces with
    -- higher values are restored first.
    restore_priority       bigint,
    deleting_since         timestamptz,
    -- The lowest `files.since` among its files to delete (stage 3 or 4) and to fetch (stage 0).
    files_to_delete_since  bigint,
    files_to_fetch_since   bigint,
    -- When its last finished scrub began, or when the row was created. In seconds since 1970.
    scrubbed_at            bigint NOT NULL DEFAULT extract(epoch FROM now())::bigint,
    -- When its unfinished scrub began, or when a requested one may begin.
    scrub_started_at       bigint,
    -- When its last restore finished, and the number of versions that it had then.
    restored_at            bigint,
    restored_versions      bigint,
    -- The space's digest when its last full scrub began, and how many scrubs have been skipped since
    -- because it was unchanged. The count is NULL unless that scrub found the space intact.
    scrub_digest           bigint,
    skipped_scrubs         integer,

    -- The end of the retention owed to former references. NULL if none has ended yet.
    retain_until           bigint,
    -- Set while the space is stored but not hosted: the start of the time that nobody has paid for.
    offline_since          bigint,
    -- `retain_until` while the space may be deleted or pruned; otherwise NULL.
    delete_at              bigint,
    -- 0: all versions. 1: only `sys.*`, because it is hosted just as a carry space.
    ingest_mode            smallint NOT NULL DEFAULT 0 CHECK (ingest_mode IN (0, 1)),
    -- Derived from the references by every transaction that changes one, like `ingest_mode`,
    -- `delete_at` and `is_carry_space`.
    is_hosted              boolean NOT NULL,
    -- Set with `deleting_since`, so that damage to one column cannot delete the space.
    is_deletion_confirmed  boolean NOT NULL DEFAULT false,
    -- Whether the operator references it.
    by_operator            boolean NOT NULL DEFAULT true,
    -- Whether it is hosted only because it was restored: no subscription has referenced it since.
    is_unclaimed           boolean NOT NULL DEFAULT false,
    -- Whether it has a row in `carry_spaces`.
    is_carry_space         boolean NOT NULL DEFAULT false,
    -- Indexed instead of the sizes, so that only the first commit after a review updates indexes.
    is_resized             boolean NOT NULL GENERATED ALWAYS AS (bytes + file_bytes <> reviewed_bytes) STORED,
    -- Whether its rows are being checked and rebuilt from the bucket. It is not opened meanwhile.
    is_damaged             boolean NOT NULL DEFAULT false,
    -- Whether the bucket may have segments without rows, so that the next compaction must list it.
    needs_listing          boolean NOT NULL DEFAULT false,
    -- Whether it is hosted, suspended or retained. The scrub covers these spaces.
    is_kept                boolean NOT NULL
        GENERATED ALWAYS AS (deleting_since IS NULL AND quarantine_of IS NULL) STORED,
    -- Whether a worker may open it and commit to it. Only a hosted space also admits peers.
    may_open               boolean NOT NULL GENERATED ALWAYS AS (
        is_hosted OR (restore_priority IS NOT NULL AND deleting_since IS NULL AND quarantine_of IS NULL)
    ) STORED,

    id                     bytea NOT NULL UNIQUE CHECK (octet_length(id) = 32),
    -- The DID of the current read key. NULL for a public space.
    read_key               text COLLATE "C",
    -- Where an unfinished scrub resumes, as JSON.
    scrub_cursor           text,
    -- What its last scrub found, as JSON. NULL if the space was intact.
    scrub_result           text,
    -- The segments whose versions its last restore could not all store, separated by spaces.
    unrestorable_segments  text,
    -- In a quarantined copy: the id of the space that is being restored to replace it.
    quarantine_of          bytea,
    -- The subscription that last made room for it, toward whose ceiling it counts.
    last_payer             text COLLATE "C",
    -- The record key of its passes, by which an unreadable pass is matched to it. Set when the
    -- space is restored or loses a pass; until then the row in `passes` gives the match.
    pass_key               text COLLATE "C"
)
-- Every commit updates the row, so leave free space on its page.
WITH (fillfactor = 50);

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

-- The SHA-256 of the id of each deleted space and subscription. If the bucket has one without a row,
-- this tells whether the bucket is outdated or the row was lost.
CREATE TABLE tombstones (
    -- Data with a lower revision was deleted. A space that is hosted again starts at this revision.
    revision bigint NOT NULL DEFAULT 0,
    -- When the data was deleted, in seconds since 1970. NULL if a restore created the row.
    deleted_at bigint,
    digest   bytea  PRIMARY KEY CHECK (octet_length(digest) = 32)
);

-- The last comparison of each shard's spaces with those that the bucket lists.
CREATE TABLE bucket_listings (
    shard          integer PRIMARY KEY,
    -- In seconds since 1970.
    started_at     bigint  NOT NULL,
    -- The spaces that only the bucket has, and that could be neither restored nor deleted again.
    unknown_spaces bigint  NOT NULL
);

-- Separate from `spaces`, so that commits do not rewrite them.
CREATE TABLE constitutions (
    space        bigint PRIMARY KEY,
    constitution bytea  NOT NULL
);

-- The read keys of a private space whose key has changed: the constitution's, and that of every
-- stored key change, applied or not. Handshakes look up earlier keys here.
CREATE TABLE read_keys (
    space    bigint NOT NULL,
    read_key text COLLATE "C" NOT NULL,
    PRIMARY KEY (space, read_key)
);

-- Collections with at least one version, with the count and sum of their ids.
CREATE TABLE collections (
    space      bigint  NOT NULL,
    items      bigint  NOT NULL,
    collection integer NOT NULL,
    sum        bytea   NOT NULL CHECK (octet_length(sum) = 32),
    -- Count (8 bytes, big-endian) and sum of the ids in the shallow set.
    shallow    bytea   NOT NULL CHECK (octet_length(shallow) = 40),
    -- With NUL and backslash escaped as in a bytea literal, because text cannot contain NUL.
    name       text COLLATE "C" NOT NULL,
    PRIMARY KEY (space, collection)
) WITH (fillfactor = 70);

-- Indexed by digest, because a name may be longer than an index row.
CREATE UNIQUE INDEX collections_by_name ON collections (space, sha256(name::bytea));

-- Runs of consecutive items of a collection, with their count and sum.
CREATE TABLE runs (
    space      bigint  NOT NULL,
    items      bigint  NOT NULL,
    collection integer NOT NULL,
    -- Timestamp (8 bytes, big-endian) and id of the smallest item, so it sorts in item order.
    first      bytea   NOT NULL CHECK (octet_length(first) = 40),
    sum        bytea   NOT NULL CHECK (octet_length(sum) = 32),
    -- Count (8 bytes, big-endian) and sum of the ids in the shallow set.
    shallow    bytea   NOT NULL CHECK (octet_length(shallow) = 40),
    PRIMARY KEY (space, collection, first)
) WITH (fillfactor = 70);

-- The accounts of versions, stored once per space.
CREATE TABLE accounts (
    space   bigint  NOT NULL,
    account integer NOT NULL,
    did     text COLLATE "C" NOT NULL,
    PRIMARY KEY (space, account),
    UNIQUE (space, did)
);

-- The notes in `proof`, stored once per space. A stub keeps its note, so notes need no reference
-- count: only pruning and deleting the space remove them.
CREATE TABLE notes (
    space  bigint  NOT NULL,
    note   integer NOT NULL,
    sha256 bytea   NOT NULL CHECK (octet_length(sha256) = 32),
    bytes  bytea   NOT NULL
) PARTITION BY HASH (space);

-- Partitioned tables have unique indexes instead of constraints, which `pg_restore --clean` fails to drop.
CREATE UNIQUE INDEX notes_key ON notes (space, note);
CREATE UNIQUE INDEX notes_by_digest ON notes (space, sha256);

-- Versions, whole or as stubs.
CREATE TABLE versions (
    space          bigint  NOT NULL,
    -- The version's number, in commit order. Other tables refer to it by this.
    no             bigint  NOT NULL,
    timestamp      bigint  NOT NULL CHECK (timestamp >= 0),
    seq            bigint  NOT NULL CHECK (seq >= 0),
    collection     integer NOT NULL,
    account        integer NOT NULL,
    note           integer,
    -- The unpacked sizes of the envelope with its note, and of the body. Usage counts these.
    stub_bytes     integer NOT NULL,
    body_bytes     integer NOT NULL,
    -- Covers the columns by which later versions are judged. `envelope` and `body` end in their own.
    checksum       integer NOT NULL,
    retain         boolean NOT NULL,
    deleted        boolean NOT NULL,
    -- In the shallow set even without a body (05 §5.1).
    always_shallow boolean NOT NULL,
    id             bytea   NOT NULL CHECK (octet_length(id) = 32),
    genesis        bytea   CHECK (octet_length(genesis) = 32),
    key            bytea   NOT NULL,
    envelope       bytea   NOT NULL,
    -- NULL in a stub, and in most deletes.
    body           bytea
) PARTITION BY HASH (space);

CREATE UNIQUE INDEX versions_key ON versions (space, no);

-- The items of a collection in sync order. An id is a hash of the collection and the timestamp, so this
-- also makes ids unique.
CREATE UNIQUE INDEX versions_by_item ON versions (space, collection, timestamp, id);

-- Seven bytes fill one aligned word. An attacker can make a few ids share them, but not many.
CREATE INDEX versions_by_id ON versions (space, substr(id, 1, 7));

-- Compares `versions.id` in the form that uses `versions_by_id`. The planner inlines it.
CREATE FUNCTION same_id(stored bytea, wanted bytea) RETURNS boolean LANGUAGE sql IMMUTABLE
    AS 'SELECT substr(stored, 1, 7) = substr(wanted, 1, 7) AND substr(stored, 8) = substr(wanted, 8)';

-- The head of each record. `current` and `first` are values of `versions.no`.
CREATE TABLE records (
    space   bigint NOT NULL,
    current bigint NOT NULL,
    first   bigint,
    key     bytea  NOT NULL
) PARTITION BY HASH (space);

CREATE UNIQUE INDEX records_key ON records (space, key);

-- One table holds at most 32 TB. Every statement opens all partitions of its tables, so there are only
-- as many as a database of 256 TB needs: Amazon Aurora's limit, and the highest that we know of.
DO $$
DECLARE
    partitioned record;
BEGIN
    FOR partitioned IN
        SELECT *, name || '_' || remainder AS partition
        FROM (VALUES ('versions', 8, 100, 'no'), ('records', 2, 90, 'key'), ('notes', 2, 100, 'note'))
            AS listed (name, count, fillfactor, key), generate_series(0, count - 1) AS remainder
    LOOP
        EXECUTE format(
            'CREATE TABLE %I PARTITION OF %I FOR VALUES WITH (MODULUS %s, REMAINDER %s) WITH (fillfactor = %s)',
            partitioned.partition, partitioned.name, partitioned.count, partitioned.remainder,
            partitioned.fillfactor);
        -- Logical replication needs this in place of a primary key.
        EXECUTE format('ALTER TABLE %I REPLICA IDENTITY USING INDEX %I',
            partitioned.partition, format('%s_space_%s_idx', partitioned.partition, partitioned.key));
    END LOOP;
END $$;

-- A publication with `publish_via_partition_root` uses the parents' identities instead.
ALTER TABLE versions REPLICA IDENTITY USING INDEX versions_key;
ALTER TABLE records REPLICA IDENTITY USING INDEX records_key;
ALTER TABLE notes REPLICA IDENTITY USING INDEX notes_key;

-- Versions that arrived before a dependency. They are not acknowledged, summed, served or backed
-- up.
CREATE TABLE waiting (
    space    bigint NOT NULL,
    since    bigint NOT NULL DEFAULT extract(epoch FROM now())::bigint,
    -- Whether a copy of a version that it depends on was refused.
    is_behind_refusal boolean NOT NULL,
    id       bytea  NOT NULL,
    -- A `WaitingRow`, as JSON.
    metadata bytea  NOT NULL,
    -- The version's canonical JSON.
    version  bytea,
    PRIMARY KEY (space, id)
);
CREATE INDEX waiting_by_age ON waiting (since);

-- Checks the leases, and locks the spaces `ids` in id order to avoid deadlocks. Returns no row if a
-- term is over, and one row of nulls if there is no space to lock. `holders` and `ids` are in hex.
--
-- As a function it keeps its plans although it is called in the same round trip as BEGIN, where a
-- prepared statement cannot be used.
CREATE FUNCTION fence(
    shards integer[], holders text[], terms bigint[], counters bigint[], ids text[], skip_locked boolean
) RETURNS TABLE (
    id bytea, space bigint, shard integer, may_open boolean, is_carry_space boolean, last_version bigint,
    last_collection integer, last_account integer, last_note integer, file_refs bigint
) LANGUAGE plpgsql AS $$
BEGIN
    IF cardinality(shards) <> (
        SELECT count(*) FROM unnest(shards, holders, terms, counters) AS listed (shard, holder, term, writes)
        JOIN leases l ON l.shard = listed.shard
        JOIN shard_writes w ON w.shard = listed.shard
        WHERE lease_is_current(l, decode(listed.holder, 'hex'), listed.term) AND w.writes >= listed.writes
    ) THEN
        RETURN;
    ELSIF skip_locked THEN
        RETURN QUERY SELECT s.id, s.space, s.shard, s.may_open, s.is_carry_space, s.last_version,
            s.last_collection, s.last_account, s.last_note, s.file_refs
        FROM unnest(ids) AS requested (hex) JOIN spaces s ON s.id = decode(requested.hex, 'hex')
        ORDER BY s.id FOR UPDATE OF s SKIP LOCKED;
    ELSE
        RETURN QUERY SELECT s.id, s.space, s.shard, s.may_open, s.is_carry_space, s.last_version,
            s.last_collection, s.last_account, s.last_note, s.file_refs
        FROM unnest(ids) AS requested (hex) JOIN spaces s ON s.id = decode(requested.hex, 'hex')
        ORDER BY s.id FOR UPDATE OF s;
    END IF;
    IF NOT FOUND THEN
        RETURN NEXT;
    END IF;
END $$;

-- ===========================================================================================================
-- Segments in the bucket, and the changes that they do not reflect yet. `version` is `versions.no`.

-- Versions whose current form is in no segment.
CREATE TABLE flush_queue (
    space       bigint      NOT NULL,
    version     bigint      NOT NULL,
    since       timestamptz NOT NULL,
    -- The version changed while it was queued. A segment built before the change may still be in
    -- flight, so the next recorded segment only clears this flag, and the one after deletes the
    -- row.
    is_requeued boolean     NOT NULL DEFAULT false,
    -- A restore read the version from a segment that is not recorded yet. It is not flushed until
    -- the restore has finished.
    in_bucket   boolean     NOT NULL DEFAULT false,
    PRIMARY KEY (space, version)
);

-- Versions whose dropped body a segment may still contain. Compaction deletes these rows.
CREATE TABLE dropped_bodies (
    space   bigint      NOT NULL,
    version bigint      NOT NULL,
    since   timestamptz NOT NULL,
    PRIMARY KEY (space, version)
);

-- Pruned versions that a segment may still contain. Compaction deletes these rows.
CREATE TABLE removed_versions (
    space bigint      NOT NULL,
    since timestamptz NOT NULL,
    id    bytea       NOT NULL CHECK (octet_length(id) = 32),
    PRIMARY KEY (space, id)
);

-- This host's store writers, each with the last lease term that used it.
CREATE TABLE store_writers (
    space        bigint  NOT NULL,
    term         bigint  NOT NULL,
    last_counter bigint  NOT NULL DEFAULT 0,
    -- Whether `host/writers/…` in the bucket lists it.
    announced    boolean NOT NULL DEFAULT false,
    -- Whether later terms must not use it, because a request of its term may still take effect.
    is_closed    boolean NOT NULL DEFAULT false,
    writer       bytea   NOT NULL CHECK (octet_length(writer) = 16),
    PRIMARY KEY (space, term),
    UNIQUE (space, writer)
);

-- Segments in the bucket.
CREATE TABLE segments (
    space    bigint NOT NULL,
    counter  bigint NOT NULL,
    bytes    bigint NOT NULL,
    writer   bytea  NOT NULL CHECK (octet_length(writer) = 16),
    name     text COLLATE "C" NOT NULL,
    -- The concatenated 32-byte ids of its versions, in order.
    versions bytea  NOT NULL CHECK (octet_length(versions) % 32 = 0),
    PRIMARY KEY (space, writer, counter)
);

-- Segments that compaction has superseded and that must be deleted from the bucket. The key
-- includes the name, because an upload that was never recorded can share its counter with the next
-- segment.
CREATE TABLE replaced_segments (
    space   bigint NOT NULL,
    counter bigint NOT NULL,
    writer  bytea  NOT NULL CHECK (octet_length(writer) = 16),
    name    text COLLATE "C" NOT NULL,
    PRIMARY KEY (space, writer, counter, name)
);

-- ===========================================================================================================
-- Files that whole versions reference. Their contents are only in the bucket. `version` is
-- `versions.no`.

-- The key includes the size, because versions may claim different sizes for one id.
CREATE TABLE files (
    space       bigint   NOT NULL,
    size        bigint   NOT NULL CHECK (size > 0),
    -- The number of versions that reference the file.
    ref_count   bigint   NOT NULL CHECK (ref_count >= 0),
    -- When it entered its stage.
    since       bigint   NOT NULL,
    -- The uploaded bytes of an incomplete file. They count toward the space's size, so that uploads
    -- which never finish cannot fill the bucket.
    part_bytes  bigint   NOT NULL DEFAULT 0,
    -- 0: to fetch. 1: stored. 2: the id is stored with a different size. 3: unreferenced.
    -- 4: being deleted from the bucket.
    stage       smallint NOT NULL CHECK (stage BETWEEN 0 AND 4),
    -- Whether the upload is complete. At stage 0: the file is lost, which means that it was stored
    -- and then failed a check. At stage 4: it was uploaded again during the deletion.
    is_complete boolean  NOT NULL DEFAULT false,
    id          bytea    NOT NULL CHECK (octet_length(id) = 32),
    -- The store writer whose prefix has the file's objects, if there are any.
    writer      bytea    CHECK (octet_length(writer) = 16),
    -- The id of the multipart upload in progress.
    upload      text COLLATE "C",
    PRIMARY KEY (space, id, size)
) WITH (fillfactor = 80);

CREATE INDEX files_to_fetch ON files (space, since, id, size) WHERE stage = 0;
CREATE INDEX files_stored ON files (space, id) WHERE stage = 1;
CREATE INDEX files_to_delete ON files (space, since, id, size) WHERE stage >= 3;

-- The uploaded parts of incomplete files, each with the bucket's tag.
CREATE TABLE file_parts (
    space bigint  NOT NULL,
    size  bigint  NOT NULL,
    part  integer NOT NULL,
    id    bytea   NOT NULL,
    tag   text COLLATE "C" NOT NULL,
    PRIMARY KEY (space, id, size, part)
);

-- The references from versions to files.
CREATE TABLE file_refs (
    space   bigint NOT NULL,
    version bigint NOT NULL,
    size    bigint NOT NULL,
    id      bytea  NOT NULL,
    PRIMARY KEY (space, version, id)
);

-- Whole versions whose files are not fetched, because they did not stand when they were judged.
-- They are judged again after an access change.
CREATE TABLE withheld_versions (
    space   bigint NOT NULL,
    version bigint NOT NULL,
    PRIMARY KEY (space, version)
);

-- ===========================================================================================================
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

-- ===========================================================================================================
-- Prepaid balances (08 §18). They outlive their subscriptions, so that a debt is remembered and a
-- payment is never credited twice.

-- Append-only, apart from repairs.
CREATE TABLE ledger_entries (
    -- The subscription's id.
    id    text COLLATE "C" NOT NULL,
    -- Identifies the event, such as a payment.
    key   text COLLATE "C" NOT NULL,
    -- The content id of `key`, which names the entry in the bucket.
    name  text COLLATE "C" NOT NULL,
    -- The whole entry, as JSON.
    entry bytea NOT NULL,
    PRIMARY KEY (id, key)
);

CREATE UNIQUE INDEX ledger_entries_by_name ON ledger_entries (id, name);
CREATE INDEX ledger_entries_by_key ON ledger_entries (key);

-- The fold of each ledger. A transaction locks this row before it adds entries.
CREATE TABLE balances (
    id    text COLLATE "C" PRIMARY KEY,
    -- JSON.
    state bytea NOT NULL
) WITH (fillfactor = 80);

-- ===========================================================================================================
-- The shared-space limit for shared spaces (08 §17). Neither table is backed up.

-- The writers and readers of each space within the window.
CREATE TABLE space_users (
    -- The last day of activity, in days since 1970.
    day       bigint  NOT NULL,
    is_writer boolean NOT NULL,
    space     bytea   NOT NULL CHECK (octet_length(space) = 32),
    -- A keyed hash of the space's id and the writer's account or the reader's session DID.
    hash      bytea   NOT NULL CHECK (octet_length(hash) = 16),
    PRIMARY KEY (is_writer, space, hash)
);

CREATE INDEX space_users_by_day ON space_users (day);

-- The spaces that are or recently were over the limit. The columns are the fields of
-- `hosting::shared_space_limit::SharedSpaceLimit`, with times in seconds since 1970.
CREATE TABLE shared_space_limits (
    since          bigint   NOT NULL,
    until          bigint   NOT NULL,
    under_since    bigint,
    clearing_since bigint,
    unserved_since bigint,
    -- 0: notice. 1: stopped. 2: spent. 3: forgotten.
    stage          smallint NOT NULL CHECK (stage BETWEEN 0 AND 3),
    -- Whether the grace has ended, so that accounts' passes no longer host the space.
    is_stopped     boolean  NOT NULL GENERATED ALWAYS AS (stage = 1) STORED,
    over_writers   boolean  NOT NULL,
    over_bytes     boolean  NOT NULL,
    space          bytea    PRIMARY KEY CHECK (octet_length(space) = 32)
);

-- ===========================================================================================================
-- The confirmed addresses that receive reminders (08 §20). A row outlives its subscription by
-- 90 days.

CREATE TABLE recipients (
    -- Incremented by every change to `sealed`.
    revision        bigint NOT NULL,
    -- A process is sending a mail, and no other may do so before this time.
    claimed_until   bigint NOT NULL DEFAULT 0,
    -- The hash of the confirmation token.
    id              bytea PRIMARY KEY CHECK (octet_length(id) = 32),
    -- The hash of the unsubscribe token, which is derived from the subscription and the address.
    unsubscribe_key bytea NOT NULL CHECK (octet_length(unsubscribe_key) = 32),
    -- A keyed hash of the address, by which an operator finds the subscription.
    address_key     bytea NOT NULL CHECK (octet_length(address_key) = 32),
    subscription    text COLLATE "C" NOT NULL,
    -- A keyed hash of the subscription and the client address that made the request.
    source          text COLLATE "C" NOT NULL,
    -- The encrypted address and its progress.
    sealed          bytea NOT NULL
);

CREATE INDEX recipients_by_subscription ON recipients (subscription);
CREATE INDEX recipients_by_unsubscribe_key ON recipients (unsubscribe_key);
CREATE INDEX recipients_by_address_key ON recipients (address_key);

-- ===========================================================================================================
-- The relay mailbox (07 §5) and the short links that it serves (06 §4.2). Mail is not backed up.
-- Times are in seconds since 1970.

-- A single row. Every change to `mail` locks it first, so `bytes` is exact and mail is committed in
-- the order of `seq`.
CREATE TABLE mailbox (
    last_seq bigint  NOT NULL,
    -- The sum of `mail.size`.
    bytes    bigint  NOT NULL,
    id       integer PRIMARY KEY CHECK (id = 1)
);

INSERT INTO mailbox (id, last_seq, bytes) VALUES (1, 0, 0);

-- Stored blobs, and recently published ones on their way to other front-ends.
CREATE TABLE mail (
    seq        bigint  PRIMARY KEY,
    expires_at bigint  NOT NULL,
    -- A random id of the socket that sent it.
    sender     bigint  NOT NULL,
    -- A keyed hash of the sender's network. 0 for a published blob.
    source     bigint  NOT NULL,
    -- The bytes that count against the quotas. 0 for a published blob.
    size       integer NOT NULL,
    -- The hash of the blob. NULL for a published blob.
    id         bytea   CHECK (octet_length(id) = 32),
    topic      text COLLATE "C" NOT NULL,
    blob       text    NOT NULL
);

CREATE INDEX mail_by_topic ON mail (topic, seq) WHERE id IS NOT NULL;
CREATE INDEX mail_by_source ON mail (source, size) WHERE size > 0;
CREATE INDEX mail_by_expiry ON mail (expires_at);
CREATE INDEX mail_published ON mail (seq) WHERE id IS NULL;

-- The newest valid `sys.link` records of each attached carry space.
CREATE TABLE hosted_links (
    written_at  bigint NOT NULL,
    -- NULL if the link does not expire.
    until       bigint,
    carry_space bytea  NOT NULL,
    -- The key of the link's record.
    key         text COLLATE "C" NOT NULL,
    topic       text COLLATE "C" NOT NULL,
    blob        text   NOT NULL,
    PRIMARY KEY (carry_space, key)
);

CREATE INDEX hosted_links_by_topic ON hosted_links (topic);
CREATE INDEX hosted_links_by_age ON hosted_links (carry_space, written_at, key);

-- ===========================================================================================================
-- The operators' decisions, their sessions and audit log, and the facts that only they read.

-- The decisions in force. Each row is a host record.
CREATE TABLE decisions (
    -- Incremented by every change. A decision that is made again continues above its tombstone.
    revision        bigint NOT NULL,
    -- Suspensions: 0 an account, 1 a space, 2 an IPv4 address, 3 an IPv6 address, 4 a subscription.
    -- 5: an admitted account. 6: an operator. 7: an erasure. 8: the cap on sign-ups.
    kind            smallint NOT NULL,
    -- A DID, a space's id, an address in hex, an operator's name, or the hash of an erasure.
    name            text COLLATE "C" NOT NULL,
    -- The hash of `kind` and `name`, which names the record in the bucket.
    id              bytea NOT NULL UNIQUE CHECK (octet_length(id) = 32),
    suspended_space bytea UNIQUE,
    -- The whole `Decision`, as JSON. The other columns follow from it.
    document        bytea NOT NULL,
    PRIMARY KEY (kind, name)
);

-- The logins and the calls that change or export data. Each row is a host record, and is written
-- before the call is executed.
CREATE TABLE audit_log (
    -- At least a million times `started_at`, so that no database reuses a number that the bucket has.
    number     bigint PRIMARY KEY,
    started_at bigint NOT NULL,
    -- NULL while the call is in progress, or if the host stopped before it finished.
    ended_at   bigint,
    -- The operator's name.
    actor      text   NOT NULL,
    call       text   NOT NULL,
    -- The subscription, account, space or address that the call concerns, and its arguments.
    subject    text,
    detail     text,
    -- NULL on success.
    error      text
);

CREATE INDEX audit_log_by_time ON audit_log (started_at);

-- The console's sessions. They are not backed up.
CREATE TABLE console_sessions (
    expires_at bigint NOT NULL,
    -- A hash of the cookie and of the token that started the session.
    id         bytea  PRIMARY KEY CHECK (octet_length(id) = 32)
);

-- The accounts that have asked to use a private host. The table is bounded, and is not backed up.
CREATE TABLE pending_accounts (
    requested_at bigint NOT NULL,
    account      text COLLATE "C" PRIMARY KEY,
    -- A keyed hash of the client's network.
    source       text COLLATE "C" NOT NULL
);

-- When a device last connected to each space. Separate from `spaces`, whose rows commits lock.
CREATE TABLE last_connections (
    space        bigint PRIMARY KEY,
    connected_at bigint NOT NULL
) WITH (fillfactor = 80);
