-- Why spaces are held (08 §11): the operator says so, a subscription has one attached as its
-- carry space, or a pass in such a carry space names it. Carry spaces and passes name spaces by
-- their ids, since one may be asked for that isn't held yet, or is still being deleted.

-- Carry spaces that a subscription has attached.
CREATE TABLE carry_spaces (
    -- Whether the account is suspended: what it asks for isn't held meanwhile.
    is_suspended boolean NOT NULL,
    -- Whether its spaces take far more than they may.
    is_far_over  boolean NOT NULL DEFAULT false,
    carry        bytea PRIMARY KEY CHECK (octet_length(carry) = 32),
    -- The DID of the account whose it is.
    account      text COLLATE "C" NOT NULL,
    -- When a status first reported it at its quota, in seconds since 1970; NULL while below.
    full_since   bigint,
    -- What the space is made anew from, should it have been deleted.
    read_key     text COLLATE "C",
    constitution bytea NOT NULL
);

CREATE INDEX carry_spaces_by_account ON carry_spaces (account);
CREATE INDEX carry_spaces_far_over ON carry_spaces (carry) WHERE is_far_over;

-- The passes in them that count.
CREATE TABLE passes (
    -- Counts them, so that the ones seen first come first.
    pass          bigint GENERATED ALWAYS AS IDENTITY,
    -- Whether there is no room for the space: the pass does nothing then.
    waits         boolean NOT NULL,
    -- Whether the carry space's subscriptions have the space take in no more.
    freezes       boolean NOT NULL DEFAULT false,
    carry         bytea NOT NULL,
    -- The space it names.
    space         bytea NOT NULL CHECK (octet_length(space) = 32),
    -- The key of its record.
    key           text COLLATE "C" NOT NULL,
    read_key      text COLLATE "C",
    constitution  bytea NOT NULL,
    PRIMARY KEY (carry, key)
);

CREATE INDEX passes_by_space ON passes (space, waits);
CREATE INDEX passes_short_of_room ON passes (carry) WHERE waits OR freezes;

-- Records of attached carry spaces that may be passes, and were written since they were last read.
CREATE TABLE changed_passes (
    -- In the order they were noted.
    change  bigint GENERATED ALWAYS AS IDENTITY,
    -- The carry space's.
    shard   integer NOT NULL,
    -- Noted once more while it waited here, and of the same version. Somebody may have read it
    -- before, so the next reading only takes this mark off.
    again   boolean NOT NULL DEFAULT false,
    carry   bytea   NOT NULL,
    -- The record's current version.
    version bytea   NOT NULL CHECK (octet_length(version) = 32),
    key     text COLLATE "C" NOT NULL,
    PRIMARY KEY (carry, key)
);

CREATE INDEX changed_passes_by_shard ON changed_passes (shard, change);

-- Whom the operator shut out.
CREATE TABLE suspended (
    -- 0: an account. 1: a space. 2: an IPv4 address. 3: an IPv6 address.
    kind  smallint NOT NULL,
    -- A DID, a space's id, or an address in hex.
    name  text COLLATE "C" NOT NULL,
    -- The 32 bytes of a space's id.
    space bytea UNIQUE,
    PRIMARY KEY (kind, name)
);

-- What the host knows of a space for whom it is held. `carried` follows from it and from the tables
-- above: whoever changes one of them works it out anew.
ALTER TABLE spaces
    -- Whether the operator says that it is. A host of an older version holds for nobody else.
    ADD COLUMN by_operator boolean NOT NULL DEFAULT true,
    -- Whether it is held since a restore, and nobody turned out yet to ask for it.
    ADD COLUMN is_unexplained boolean NOT NULL DEFAULT false,
    -- Whether it is in carry_spaces.
    ADD COLUMN is_carry_space boolean NOT NULL DEFAULT false,
    -- Which versions are taken in. 0: all. 1: those of `sys.*`, as of a carry space held for nothing
    -- else. 2: those of `sys.*`, since it is frozen.
    ADD COLUMN takes smallint NOT NULL DEFAULT 0 CHECK (takes BETWEEN 0 AND 2),
    -- Until when it is to be kept for those who ask for it no more, in seconds since 1970; NULL where
    -- nobody ever did.
    ADD COLUMN keep_until bigint,
    -- That time while nobody asks for it at all; else NULL.
    ADD COLUMN delete_at bigint;
UPDATE spaces SET by_operator = false WHERE NOT carried;

-- The record key of its passes, by which an unreadable pass is matched to it. Set when the space is
-- restored or loses a pass; until then the row in `passes` gives the match.
ALTER TABLE spaces ADD COLUMN pass_key text COLLATE "C";

CREATE INDEX spaces_by_pass_key ON spaces (pass_key) WHERE pass_key IS NOT NULL;
CREATE INDEX spaces_unexplained ON spaces (space) WHERE is_unexplained;
CREATE INDEX spaces_given_up ON spaces (shard, delete_at, space) WHERE delete_at IS NOT NULL;

-- What its spaces may take, in bytes, where the operator said something else than for all.
ALTER TABLE subscriptions ADD COLUMN quota bigint;

CREATE INDEX subscriptions_by_carry ON subscriptions (carry) WHERE carry IS NOT NULL;
CREATE INDEX subscriptions_with_quota ON subscriptions (carry)
    WHERE carry IS NOT NULL AND quota IS NOT NULL;

-- Subscriptions that were forgotten, and at which revision, while their documents are yet to be
-- deleted from the bucket.
CREATE TABLE forgotten_subscriptions (
    revision bigint NOT NULL,
    id       text COLLATE "C" PRIMARY KEY
);
