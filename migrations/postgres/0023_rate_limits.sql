-- Rate limits that all processes share. The leader deletes expired rows.
CREATE TABLE rate_limits (
    -- When the full burst is available again, in microseconds since 1970.
    refilled_at bigint NOT NULL,
    -- A keyed hash of the limit's name and the address or subscription.
    key         bytea NOT NULL PRIMARY KEY CHECK (octet_length(key) = 32)
);
