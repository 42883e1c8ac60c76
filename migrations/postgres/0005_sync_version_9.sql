-- From this version on, the database may hold records of sync version 9. An earlier worker's scrub
-- would take them for damage, and rebuild their space without them. This migration therefore
-- declares no compatibility, which stops every earlier program.

-- Earlier programs took another writer's segment of format 9 for an empty one, and recorded it as
-- read. Without its row, it is read again.
DELETE FROM segments WHERE octet_length(versions) = 0;

-- The price in force was stored as an erasure, and is now kind 9. Its id and its revision stay, so
-- that it keeps its place among its backups. Kind 8 now also says whether sign-ups are closed. The
-- documents stay as they are, because the program must read that form from a bucket anyway.
UPDATE decisions SET kind = 9, name = ''
WHERE kind = 7 AND name = 'bketynohzmejq44dvgbpltzp4wkjpvirepys7qb6ui4jvjc6jh6xq';

-- `migrate` cannot see a process that is cut off from the database, and an earlier program checks
-- the schema only when it starts. But it reads this column on each new connection, which now fails.
ALTER TABLE watermark RENAME COLUMN epoch TO recoveries;
