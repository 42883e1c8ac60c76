-- Who takes all they may gets no more files, long before the largest spaces are frozen: how much a
-- carry space's subscriptions take is one of three. Less than they may, all of that, or far more.
-- Measured anew for all, by which their spaces follow.
ALTER TABLE carry_spaces
    ADD COLUMN fullness INTEGER NOT NULL DEFAULT 0 CHECK (fullness BETWEEN 0 AND 2);
DROP INDEX carry_spaces_far_over;
ALTER TABLE carry_spaces DROP COLUMN is_far_over;
CREATE INDEX carry_spaces_full ON carry_spaces (carry) WHERE fullness > 0;

-- What a space takes in: all; `sys.*` alone, of a carry space held for nothing else; the same, frozen;
-- and now all but files. A check can't be changed in place.
ALTER TABLE spaces ADD COLUMN taken_in INTEGER NOT NULL DEFAULT 0 CHECK (taken_in BETWEEN 0 AND 3);
UPDATE spaces SET taken_in = takes WHERE takes <> 0;
ALTER TABLE spaces DROP COLUMN takes;
ALTER TABLE spaces RENAME COLUMN taken_in TO takes;
