//! Updates file references for the versions that a batch adds and the bodies that it drops.

use engine::rows::{Batch, VersionFiles};
use minca_record::hex;
use serde_json::{Value, json};
use sqlx::sqlite::SqliteRow;
use sqlx::{Row, SqliteConnection};

use super::super::arrays::{files_json, ids_json};
use super::super::files::{move_counters, withheld};
use super::WriteError;
use crate::codec::named_file;
use crate::files::{ChangedFiles, FileRow, Stage, TouchedFile};

/// Each file that a dropped body (`?2`) or a new reference (`?3`) affects, with the number of added
/// and removed references, its row, and whether the id is stored with a different size.
pub(in crate::sqlite) const TOUCHED: &str = "WITH named (id, size, added, removed) AS (
        SELECT n.id, n.size, 0, 1
        FROM json_each(?2) AS asked
        CROSS JOIN versions v ON v.space = ?1 AND v.id = unhex(asked.value)
        CROSS JOIN file_names n ON n.space = ?1 AND n.version = v.no
        UNION ALL
        SELECT unhex(asked.value ->> 1), asked.value ->> 2, 1, 0 FROM json_each(?3) AS asked
    ),
    touched (id, size, added, removed) AS (
        SELECT id, size, sum(added), sum(removed) FROM named GROUP BY id, size
    )
    SELECT named.id, named.size, named.added, named.removed,
           f.names, f.stage, f.whole, f.writer IS NOT NULL, f.part_bytes,
           EXISTS (
               SELECT 1 FROM files k INDEXED BY files_kept
               WHERE k.space = ?1 AND k.id = named.id AND k.stage = 1 AND k.size <> named.size
           )
    FROM touched AS named
    LEFT JOIN files f ON f.space = ?1 AND f.id = named.id AND f.size = named.size";

pub(in crate::sqlite) const ADD_REFS: &str = "INSERT INTO file_names (space, version, id, size)
    SELECT ?1, v.no, unhex(asked.value ->> 1), asked.value ->> 2
    FROM json_each(?2) AS asked
    CROSS JOIN versions v ON v.space = ?1 AND v.id = unhex(asked.value ->> 0)";

pub(in crate::sqlite) const REMOVE_REFS: &str = "DELETE FROM file_names
    WHERE space = ?1 AND version IN (
        SELECT v.no FROM json_each(?2) AS asked
        CROSS JOIN versions v ON v.space = ?1 AND v.id = unhex(asked.value)
    )";

const WRITE: &str = "INSERT INTO files (space, id, size, names, stage, since)
    SELECT ?1, unhex(asked.value ->> 0), asked.value ->> 1, asked.value ->> 2, asked.value ->> 3,
           unixepoch()
    FROM json_each(?2) AS asked WHERE true
    ON CONFLICT (space, id, size) DO UPDATE SET
        names = excluded.names,
        stage = excluded.stage,
        since = CASE WHEN files.stage = excluded.stage THEN files.since ELSE excluded.since END";

pub(in crate::sqlite) const DELETE: &str = "DELETE FROM files
    WHERE space = ?1 AND (id, size) IN (
        SELECT unhex(asked.value ->> 0), asked.value ->> 1 FROM json_each(?2) AS asked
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
    let named = references_json(batch.files.iter().chain(released));
    let rows = sqlx::query(TOUCHED)
        .bind(space)
        .bind(dropped.as_str())
        .bind(named.as_str())
        .fetch_all(&mut *connection)
        .await?;
    let touched: Vec<TouchedFile> = rows.iter().map(touched_file).collect::<Result<_, _>>()?;
    if touched.is_empty() {
        return Ok(());
    }
    for (statement, versions) in [(REMOVE_REFS, dropped), (ADD_REFS, named)] {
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
    move_counters(connection, space, changed.bytes, changed.refs).await?;
    Ok(())
}

/// A JSON array of `[version id, file id, size]`.
fn references_json<'batch>(named: impl Iterator<Item = &'batch VersionFiles>) -> String {
    let references = named.flat_map(|named| {
        let version = hex::encode(named.version.digest());
        let files = named.files.iter();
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
        named: named_file(row.try_get(0)?, row.try_get(1)?)?,
        added: row.try_get(2)?,
        removed: row.try_get(3)?,
        row: stored,
        is_wrong_size: row.try_get(9)?,
    })
}
