-- Why spaces are held (08 §11): the operator says so, a subscription has one attached as its
-- carry space, or a pass in such a carry space names it. Carry spaces and passes name spaces by
-- their ids, since one may be asked for that isn't held yet, or is still being deleted.

-- Carry spaces that a subscription has attached.
CREATE TABLE carry_spaces (
    carry        BLOB    NOT NULL PRIMARY KEY CHECK (length(carry) = 32),
    -- The DID of the account whose it is.
    account      TEXT    NOT NULL,
    -- Whether the account is suspended: what it asks for isn't held meanwhile.
    is_suspended INTEGER NOT NULL CHECK (is_suspended IN (0, 1)),
    -- Whether its spaces take far more than they may.
    is_far_over  INTEGER NOT NULL DEFAULT 0 CHECK (is_far_over IN (0, 1)),
    -- When a status first reported it at its quota, in seconds since 1970; NULL while below.
    full_since   INTEGER,
    -- What the space is made anew from, should it have been deleted.
    read_key     TEXT,
    constitution BLOB    NOT NULL
) STRICT;

CREATE INDEX carry_spaces_by_account ON carry_spaces (account);
CREATE INDEX carry_spaces_far_over ON carry_spaces (carry) WHERE is_far_over = 1;

-- The passes in them that count.
CREATE TABLE passes (
    -- Counts them, so that the ones seen first come first.
    pass          INTEGER PRIMARY KEY,
    carry         BLOB    NOT NULL REFERENCES carry_spaces,
    -- The key of its record.
    key           TEXT    NOT NULL,
    -- The space it names.
    space         BLOB    NOT NULL CHECK (length(space) = 32),
    -- Whether there is no room for the space: the pass does nothing then.
    waits         INTEGER NOT NULL CHECK (waits IN (0, 1)),
    -- Whether the carry space's subscriptions have the space take in no more.
    freezes       INTEGER NOT NULL DEFAULT 0 CHECK (freezes IN (0, 1)),
    read_key      TEXT,
    constitution  BLOB    NOT NULL,
    UNIQUE (carry, key)
) STRICT;

CREATE INDEX passes_by_space ON passes (space, waits);
CREATE INDEX passes_short_of_room ON passes (carry) WHERE waits = 1 OR freezes = 1;

-- Records of attached carry spaces that may be passes, and were written since they were last read.
CREATE TABLE changed_passes (
    -- In the order they were noted.
    change  INTEGER PRIMARY KEY,
    carry   BLOB    NOT NULL REFERENCES carry_spaces,
    key     TEXT    NOT NULL,
    -- The record's current version.
    version BLOB    NOT NULL CHECK (length(version) = 32),
    -- 1: noted once more while it waited here, and of the same version. Somebody may have read it
    -- before, so the next reading only takes this mark off.
    again   INTEGER NOT NULL DEFAULT 0 CHECK (again IN (0, 1)),
    UNIQUE (carry, key)
) STRICT;

CREATE INDEX changed_passes_by_carry ON changed_passes (carry);

-- Whom the operator shut out.
CREATE TABLE suspended (
    -- 0: an account. 1: a space. 2: an IPv4 address. 3: an IPv6 address.
    kind  INTEGER NOT NULL,
    -- A DID, a space's id, or an address in hex.
    name  TEXT    NOT NULL,
    -- The 32 bytes of a space's id.
    space BLOB    UNIQUE,
    PRIMARY KEY (kind, name)
) STRICT, WITHOUT ROWID;

-- What the host knows of a space for whom it is held. `carried` follows from it and from the tables
-- above: whoever changes one of them works it out anew.
ALTER TABLE spaces ADD COLUMN by_operator INTEGER NOT NULL DEFAULT 0 CHECK (by_operator IN (0, 1));
UPDATE spaces SET by_operator = carried;
-- Whether it is held since a restore, and nobody turned out yet to ask for it.
ALTER TABLE spaces ADD COLUMN is_unexplained INTEGER NOT NULL DEFAULT 0 CHECK (is_unexplained IN (0, 1));
-- Whether it is in carry_spaces.
ALTER TABLE spaces ADD COLUMN is_carry_space INTEGER NOT NULL DEFAULT 0 CHECK (is_carry_space IN (0, 1));
-- Which versions are taken in. 0: all. 1: those of `sys.*`, as of a carry space held for nothing else.
-- 2: those of `sys.*`, since it is frozen.
ALTER TABLE spaces ADD COLUMN takes INTEGER NOT NULL DEFAULT 0 CHECK (takes BETWEEN 0 AND 2);
-- Until when it is to be kept for those who ask for it no more, in seconds since 1970; NULL where
-- nobody ever did.
ALTER TABLE spaces ADD COLUMN keep_until INTEGER;
-- That time while nobody asks for it at all; else NULL.
ALTER TABLE spaces ADD COLUMN delete_at INTEGER;

-- The record key of its passes, by which an unreadable pass is matched to it. Set when the space is
-- restored or loses a pass; until then the row in `passes` gives the match.
ALTER TABLE spaces ADD COLUMN pass_key TEXT;

CREATE INDEX spaces_by_pass_key ON spaces (pass_key) WHERE pass_key IS NOT NULL;
CREATE INDEX spaces_unexplained ON spaces (space) WHERE is_unexplained = 1;
CREATE INDEX spaces_given_up ON spaces (shard, delete_at, space) WHERE delete_at IS NOT NULL;

-- What its spaces may take, in bytes, where the operator said something else than for all.
ALTER TABLE subscriptions ADD COLUMN quota INTEGER;

CREATE INDEX subscriptions_by_carry ON subscriptions (carry) WHERE carry IS NOT NULL;
CREATE INDEX subscriptions_with_quota ON subscriptions (carry)
    WHERE carry IS NOT NULL AND quota IS NOT NULL;

-- Subscriptions that were forgotten, and at which revision, while their documents are yet to be
-- deleted from the bucket.
CREATE TABLE forgotten_subscriptions (
    id       TEXT    NOT NULL PRIMARY KEY,
    revision INTEGER NOT NULL
) STRICT, WITHOUT ROWID;
