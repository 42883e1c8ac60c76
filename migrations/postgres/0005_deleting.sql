-- Since when everything of a space is being deleted; NULL where it isn't.
ALTER TABLE spaces ADD COLUMN deleting_since timestamptz;

CREATE INDEX spaces_to_delete ON spaces (shard, deleting_since, space)
    WHERE deleting_since IS NOT NULL;

-- The clock that deletion deadlines are compared with (`ClockState`). At most one row; all in seconds.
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
