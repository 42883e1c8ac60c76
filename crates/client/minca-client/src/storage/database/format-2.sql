-- Converts format 1 (release 0.3.0) to format 2, in which a body that awaits a rescue is a lost edit.

INSERT OR IGNORE INTO lost_edits (space, key, id, json)
SELECT space, versions.key, id, kept_versions.json FROM kept_versions JOIN versions USING (space, id);

INSERT OR IGNORE INTO lost_edit_files (space, file, id)
SELECT kept_versions.space, file_refs.file, kept_versions.id
FROM kept_versions JOIN versions USING (space, id) JOIN file_refs USING (version);

DROP TABLE kept_versions;

-- Format 1 only reported a withdrawn write. In format 2, its row would mean that the user has dismissed it.
DELETE FROM reported_versions;
DELETE FROM watermarks WHERE task IN ('rescue', 'withdrawn writes');
