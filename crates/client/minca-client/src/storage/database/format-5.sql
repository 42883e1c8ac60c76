-- Converts format 4 to format 5, which has records of sync version 9. An earlier release would refuse them.

-- The keys that two sync versions derive for one record, if both have a version. A pair has two rows.
CREATE TABLE twins (
    space INTEGER NOT NULL,
    key TEXT NOT NULL,
    twin TEXT NOT NULL,
    PRIMARY KEY (space, key, twin)
) WITHOUT ROWID;

-- Format 4 took a segment of version 9 for an empty one.
DELETE FROM segments WHERE segment NOT IN (SELECT segment FROM segment_versions);

-- The next push compacts this device's segments, because today's apps skip those of version 8.
UPDATE segments SET has_superseded_body = 1;
