-- Stops every earlier program. The migration in ../postgres explains each step.

DELETE FROM segments WHERE length(versions) = 0;

UPDATE decisions SET kind = 9, name = ''
WHERE kind = 7 AND name = 'bketynohzmejq44dvgbpltzp4wkjpvirepys7qb6ui4jvjc6jh6xq';

ALTER TABLE watermark RENAME COLUMN epoch TO recoveries;
