//! Reads and writes the file references that a group commit adds and removes.

use std::collections::HashMap;

use engine::rows::Batch;
use minca_record::files::FileRef;
use sqlx::postgres::PgRow;
use sqlx::{PgConnection, Row};

use super::lookup::{StoredState, decode_error};
use crate::codec::{file_ref, to_integer};
use crate::postgres::fence::LockedSpace;
use crate::sql::commit::files::{ChangedFiles, FileRow, Stage, TouchedFile};
use crate::sql::param::column;

/// The file references that batches change, keyed by space number.
#[derive(Default)]
pub(super) struct FileLookup {
    /// Versions whose bodies are dropped.
    dropped: Vec<(i64, i64)>,
    /// Newly referenced files.
    referenced: Vec<(i64, FileRef)>,
}

impl FileLookup {
    /// Adds a batch's new references, and its dropped bodies if the space has any file references.
    pub(super) fn add(&mut self, space: &LockedSpace, batch: &Batch, known: &StoredState) {
        let references = known.new_file_references(space.space, batch);
        let references = references.flat_map(|references| &references.files);
        self.referenced
            .extend(references.map(|file| (space.space, *file)));
        if space.file_refs == 0 {
            return;
        }
        let dropped = batch.drop_bodies.iter();
        let dropped = dropped.filter_map(|id| known.versions.get(&(space.space, *id)));
        self.dropped
            .extend(dropped.map(|version| (space.space, version.no)));
    }
}

/// Each affected file, with the number of added and removed references, its row, and whether the id
/// is stored with a different size.
const TOUCHED: &str = "WITH touched AS MATERIALIZED (
        SELECT space, id, size, sum(added)::bigint AS added, sum(removed)::bigint AS removed
        FROM (
            SELECT n.space, n.id, n.size, 0 AS added, 1 AS removed
            FROM unnest($1::bigint[], $2::bigint[]) AS requested (space, version)
            JOIN file_refs n ON n.space = requested.space AND n.version = requested.version
            UNION ALL
            SELECT space, id, size, 1, 0
            FROM unnest($3::bigint[], $4::bytea[], $5::bigint[]) AS requested (space, id, size)
        ) changes
        GROUP BY space, id, size
    )
    SELECT t.space, t.id, t.size, t.added, t.removed,
           f.ref_count, f.stage, f.is_complete, f.writer IS NOT NULL, f.part_bytes, EXISTS (
               SELECT FROM files k
               WHERE k.space = t.space AND k.id = t.id AND k.stage = 1 AND k.size <> t.size
           )
    FROM touched t LEFT JOIN files f ON f.space = t.space AND f.id = t.id AND f.size = t.size";

/// Reads the affected files, by space. Needs no round trip if there are none.
pub(super) async fn fetch(
    connection: &mut PgConnection,
    lookup: &FileLookup,
) -> Result<HashMap<i64, Vec<TouchedFile>>, sqlx::Error> {
    let mut touched: HashMap<i64, Vec<TouchedFile>> = HashMap::new();
    if lookup.dropped.is_empty() && lookup.referenced.is_empty() {
        return Ok(touched);
    }
    let rows = sqlx::query(TOUCHED)
        .bind(column(&lookup.dropped, |(space, _)| *space))
        .bind(column(&lookup.dropped, |(_, version)| *version))
        .bind(column(&lookup.referenced, |(space, _)| *space))
        .bind(column(&lookup.referenced, |(_, file)| {
            file.id.as_bytes().as_slice()
        }))
        .bind(column(&lookup.referenced, |(_, file)| {
            to_integer(file.size)
        }))
        .fetch_all(connection)
        .await?;
    for row in &rows {
        let files = touched.entry(row.try_get(0)?).or_default();
        files.push(touched_file(row)?);
    }
    Ok(touched)
}

fn touched_file(row: &PgRow) -> Result<TouchedFile, sqlx::Error> {
    let ref_count: Option<i64> = row.try_get(5)?;
    let stored = match ref_count {
        None => None,
        Some(ref_count) => Some(FileRow {
            ref_count,
            stage: Stage::decode(row.try_get::<i16, _>(6)?.into()).map_err(decode_error)?,
            is_complete: row.try_get(7)?,
            is_upload_started: row.try_get(8)?,
            part_bytes: row.try_get(9)?,
        }),
    };
    Ok(TouchedFile {
        file_ref: file_ref(row.try_get(1)?, row.try_get(2)?).map_err(decode_error)?,
        added: row.try_get(3)?,
        removed: row.try_get(4)?,
        row: stored,
        is_wrong_size: row.try_get(10)?,
    })
}

/// The file-related writes of a group of batches.
#[derive(Default)]
pub(super) struct FileWrites {
    /// New references: space, version and file.
    references: Vec<(i64, i64, FileRef)>,
    /// Versions whose references are removed.
    dropped: Vec<(i64, i64)>,
    /// Files with their new reference counts and stages.
    written: Vec<(i64, FileRef, i64, Stage)>,
    deleted: Vec<(i64, FileRef)>,
    /// Versions whose files become withheld.
    withheld: Vec<(i64, i64)>,
    released: Vec<(i64, i64)>,
}

impl FileWrites {
    /// Adds a batch's changes. `references` pairs version numbers with files, and `dropped` lists
    /// the versions that lose their bodies.
    pub(super) fn add(
        &mut self,
        space: i64,
        changed: &ChangedFiles,
        references: impl Iterator<Item = (i64, FileRef)>,
        dropped: &[(i64, i64)],
    ) {
        self.references
            .extend(references.map(|(no, file)| (space, no, file)));
        self.dropped.extend(dropped);
        let written = changed.written.iter();
        self.written
            .extend(written.map(|(file, ref_count, stage)| (space, *file, *ref_count, *stage)));
        let deleted = changed.deleted.iter();
        self.deleted.extend(deleted.map(|file| (space, *file)));
    }

    /// Adds the numbers of the versions whose files a batch withholds or releases.
    pub(super) fn withhold(
        &mut self,
        space: i64,
        withheld: impl Iterator<Item = i64>,
        released: impl Iterator<Item = i64>,
    ) {
        self.withheld.extend(withheld.map(|no| (space, no)));
        self.released.extend(released.map(|no| (space, no)));
    }

    /// Writes the changes in at most two statements.
    pub(super) async fn write(&self, connection: &mut PgConnection) -> Result<(), sqlx::Error> {
        let (withheld, released) = (&self.withheld, &self.released);
        if !withheld.is_empty() || !released.is_empty() {
            sqlx::query(WITHHOLD)
                .bind(column(withheld, |(space, _)| *space))
                .bind(column(withheld, |(_, version)| *version))
                .bind(column(released, |(space, _)| *space))
                .bind(column(released, |(_, version)| *version))
                .execute(&mut *connection)
                .await?;
        }
        if self.written.is_empty() && self.deleted.is_empty() {
            return Ok(());
        }
        let (references, written, deleted) = (&self.references, &self.written, &self.deleted);
        sqlx::query(WRITE)
            .bind(column(references, |(space, ..)| *space))
            .bind(column(references, |(_, version, _)| *version))
            .bind(column(references, |(.., file)| {
                file.id.as_bytes().as_slice()
            }))
            .bind(column(references, |(.., file)| to_integer(file.size)))
            .bind(column(&self.dropped, |(space, _)| *space))
            .bind(column(&self.dropped, |(_, version)| *version))
            .bind(column(deleted, |(space, _)| *space))
            .bind(column(deleted, |(_, file)| file.id.as_bytes().as_slice()))
            .bind(column(deleted, |(_, file)| to_integer(file.size)))
            .bind(column(written, |(space, ..)| *space))
            .bind(column(written, |(_, file, ..)| {
                file.id.as_bytes().as_slice()
            }))
            .bind(column(written, |(_, file, ..)| to_integer(file.size)))
            .bind(column(written, |(.., ref_count, _)| *ref_count))
            .bind(column(written, |(.., stage)| stage.number()))
            .execute(connection)
            .await?;
        Ok(())
    }
}

const WITHHOLD: &str = "WITH released AS (
        DELETE FROM withheld_versions w
        USING unnest($3::bigint[], $4::bigint[]) AS removed (space, version)
        WHERE w.space = removed.space AND w.version = removed.version
    )
    INSERT INTO withheld_versions (space, version) SELECT * FROM unnest($1::bigint[], $2::bigint[])";

const WRITE: &str = "WITH selected AS (
        INSERT INTO file_refs (space, version, id, size)
        SELECT * FROM unnest($1::bigint[], $2::bigint[], $3::bytea[], $4::bigint[])
    ), dropped AS (
        DELETE FROM file_refs n
        USING unnest($5::bigint[], $6::bigint[]) AS removed (space, version)
        WHERE n.space = removed.space AND n.version = removed.version
    ), deleted AS (
        DELETE FROM files f
        USING unnest($7::bigint[], $8::bytea[], $9::bigint[]) AS removed (space, id, size)
        WHERE f.space = removed.space AND f.id = removed.id AND f.size = removed.size
    )
    INSERT INTO files (space, id, size, ref_count, stage, since)
    SELECT *, extract(epoch FROM now())::bigint
    FROM unnest($10::bigint[], $11::bytea[], $12::bigint[], $13::bigint[], $14::smallint[])
    ON CONFLICT (space, id, size) DO UPDATE SET
        ref_count = excluded.ref_count,
        stage = excluded.stage,
        since = CASE WHEN files.stage = excluded.stage THEN files.since ELSE excluded.since END";
