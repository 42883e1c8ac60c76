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
