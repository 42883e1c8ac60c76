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
