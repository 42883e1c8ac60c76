-- Who takes all they may gets no more files, long before the largest spaces are frozen: how much a
-- carry space's subscriptions take is one of three.
ALTER TABLE carry_spaces
    -- Less than they may, all of that, or far more. Measured anew for all, by which their spaces follow.
    ADD COLUMN fullness smallint NOT NULL DEFAULT 0 CHECK (fullness BETWEEN 0 AND 2);
-- Its index goes with it.
ALTER TABLE carry_spaces DROP COLUMN is_far_over;
CREATE INDEX carry_spaces_full ON carry_spaces (carry) WHERE fullness > 0;

-- What a space takes in: all; `sys.*` alone, of a carry space held for nothing else; the same, frozen;
-- and now all but files.
ALTER TABLE spaces
    DROP CONSTRAINT spaces_takes_check,
    ADD CONSTRAINT spaces_takes_check CHECK (takes BETWEEN 0 AND 3);
