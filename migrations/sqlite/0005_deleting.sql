-- Since when everything of a space is being deleted; NULL where it isn't.
ALTER TABLE spaces ADD COLUMN deleting_since INTEGER;

CREATE INDEX spaces_to_delete ON spaces (shard, deleting_since, space)
    WHERE deleting_since IS NOT NULL;

-- The clock that deletion deadlines are compared with (`ClockState`). At most one row; all in seconds.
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
