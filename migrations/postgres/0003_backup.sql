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
