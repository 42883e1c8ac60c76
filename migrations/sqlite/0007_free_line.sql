-- The free line for shared spaces. See ../postgres/0007_free_line.sql for the meaning of each column.

CREATE TABLE space_lines (
    space      BLOB    NOT NULL PRIMARY KEY CHECK (length(space) = 32),
    is_stopped INTEGER NOT NULL
) STRICT, WITHOUT ROWID;
