-- The free line for shared spaces (08 §17).

-- The spaces that are or recently were over the line.
CREATE TABLE space_lines (
    -- Whether the grace has ended, so that accounts' passes no longer host the space.
    is_stopped boolean NOT NULL,
    space      bytea PRIMARY KEY CHECK (octet_length(space) = 32)
);
