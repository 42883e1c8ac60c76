//! Updates file references for the versions that a batch adds and the bodies that it drops.

use engine::rows::{Batch, VersionFiles};
use minca_record::hex;
use serde_json::{Value, json};
use sqlx::sqlite::SqliteRow;
use sqlx::{Row, SqliteConnection};

use super::{WriteError, withheld};
use crate::codec::file_ref;
use crate::sql::commit::files::{ChangedFiles, FileRow, Stage, TouchedFile};
use crate::sql::operations::files::UPDATE_SPACE;
use crate::sqlite::json::{files_json, ids_json};

/// Each file that a dropped body (`?2`) or a new reference (`?3`) affects, with the number of added
/// and removed references, its row, and whether the id is stored with a different size.
pub(in crate::sqlite) const TOUCHED: &str = "WITH selected (id, size, added, removed) AS (
        SELECT n.id, n.size, 0, 1
        FROM json_each(?2) AS requested
        CROSS JOIN versions v ON v.space = ?1 AND v.id = unhex(requested.value)
        CROSS JOIN file_refs n ON n.space = ?1 AND n.version = v.no
        UNION ALL
        SELECT unhex(requested.value ->> 1), requested.value ->> 2, 1, 0 FROM json_each(?3) AS requested
    ),
    touched (id, size, added, removed) AS (
        SELECT id, size, sum(added), sum(removed) FROM selected GROUP BY id, size
    )
    SELECT selected.id, selected.size, selected.added, selected.removed,
           f.ref_count, f.stage, f.is_complete, f.writer IS NOT NULL, f.part_bytes,
           EXISTS (
               SELECT 1 FROM files k INDEXED BY files_stored
               WHERE k.space = ?1 AND k.id = selected.id AND k.stage = 1 AND k.size <> selected.size
           )
    FROM touched AS selected
    LEFT JOIN files f ON f.space = ?1 AND f.id = selected.id AND f.size = selected.size";

pub(in crate::sqlite) const ADD_REFS: &str = "INSERT INTO file_refs (space, version, id, size)
    SELECT ?1, v.no, unhex(requested.value ->> 1), requested.value ->> 2
    FROM json_each(?2) AS requested
    CROSS JOIN versions v ON v.space = ?1 AND v.id = unhex(requested.value ->> 0)";

pub(in crate::sqlite) const REMOVE_REFS: &str = "DELETE FROM file_refs
    WHERE space = ?1 AND version IN (
        SELECT v.no FROM json_each(?2) AS requested
        CROSS JOIN versions v ON v.space = ?1 AND v.id = unhex(requested.value)
    )";

const WRITE: &str = "INSERT INTO files (space, id, size, ref_count, stage, since)
    SELECT ?1, unhex(requested.value ->> 0), requested.value ->> 1, requested.value ->> 2, requested.value ->> 3,
           unixepoch()
    FROM json_each(?2) AS requested WHERE true
    ON CONFLICT (space, id, size) DO UPDATE SET
        ref_count = excluded.ref_count,
        stage = excluded.stage,
        since = CASE WHEN files.stage = excluded.stage THEN files.since ELSE excluded.since END";

pub(in crate::sqlite) const DELETE: &str = "DELETE FROM files
    WHERE space = ?1 AND (id, size) IN (
        SELECT unhex(requested.value ->> 0), requested.value ->> 1 FROM json_each(?2) AS requested
    )";

/// Updates the references and the files' rows. The batch's versions must already be written and its
/// bodies dropped.
pub(super) async fn write(
    connection: &mut SqliteConnection,
    space: i64,
    batch: &Batch,
) -> Result<(), WriteError> {
    let dropped = ids_json(&batch.drop_bodies);
    let released = match batch.released.is_empty() {
        true => Vec::new(),
        false => withheld::release(connection, space, &batch.released).await?,
    };
    let added = references_json(batch.files.iter().chain(released));
    let rows = sqlx::query(TOUCHED)
        .bind(space)
        .bind(dropped.as_str())
        .bind(added.as_str())
        .fetch_all(&mut *connection)
        .await?;
    let touched: Vec<TouchedFile> = rows.iter().map(touched_file).collect::<Result<_, _>>()?;
    if touched.is_empty() {
        return Ok(());
    }
    for (statement, versions) in [(REMOVE_REFS, dropped), (ADD_REFS, added)] {
        sqlx::query(statement)
            .bind(space)
            .bind(versions)
            .execute(&mut *connection)
            .await?;
    }
    let changed = ChangedFiles::compute(&touched);
    let written = changed.written.iter();
    let written = written.map(|(file, names, stage)| {
        json!([
            hex::encode(file.id.as_bytes()),
            file.size,
            names,
            stage.number()
        ])
    });
    let deleted = files_json(&changed.deleted);
    for (statement, files) in [
        (WRITE, Value::Array(written.collect()).to_string()),
        (DELETE, deleted),
    ] {
        sqlx::query(statement)
            .bind(space)
            .bind(files)
            .execute(&mut *connection)
            .await?;
    }
    sqlx::query(UPDATE_SPACE)
        .bind(space)
        .bind(changed.bytes)
        .bind(changed.refs)
        .execute(connection)
        .await?;
    Ok(())
}

/// A JSON array of `[version id, file id, size]`.
fn references_json<'batch>(entries: impl Iterator<Item = &'batch VersionFiles>) -> String {
    let references = entries.flat_map(|entry| {
        let version = hex::encode(entry.version.digest());
        let files = entry.files.iter();
        files.map(move |file| json!([version, hex::encode(file.id.as_bytes()), file.size]))
    });
    Value::Array(references.collect()).to_string()
}

fn touched_file(row: &SqliteRow) -> Result<TouchedFile, WriteError> {
    let ref_count: Option<i64> = row.try_get(4)?;
    let stored = match ref_count {
        None => None,
        Some(ref_count) => Some(FileRow {
            ref_count,
            stage: Stage::decode(row.try_get(5)?)?,
            is_complete: row.try_get(6)?,
            is_upload_started: row.try_get(7)?,
            part_bytes: row.try_get(8)?,
        }),
    };
    Ok(TouchedFile {
        file_ref: file_ref(row.try_get(0)?, row.try_get(1)?)?,
        added: row.try_get(2)?,
        removed: row.try_get(3)?,
        row: stored,
        is_wrong_size: row.try_get(9)?,
    })
}
