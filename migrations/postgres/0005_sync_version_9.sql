-- From this version on, the database may hold records of sync version 9. An earlier worker's scrub
-- would take them for damage, and rebuild their space without them. This migration therefore
-- declares no compatibility, which stops every earlier program.

-- Earlier programs took another writer's segment of format 9 for an empty one, and recorded it as
-- read. Without its row, it is read again.
DELETE FROM segments WHERE octet_length(versions) = 0;
