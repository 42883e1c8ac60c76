//! Which files the versions of a group of batches come to name, and which go with the bodies
//! that they drop.

use std::collections::HashMap;

use engine::rows::Batch;
use minca_record::files::NamedFile;
use sqlx::postgres::PgRow;
use sqlx::{PgConnection, Row};

use super::super::lease::LockedSpace;
use super::look::{Known, column, decoding};
use crate::codec::{named_file, to_integer};
use crate::files::{ChangedFiles, FileRow, Stage, TouchedFile};

/// What batches have to do with files, each with its space's number.
#[derive(Default)]
pub(super) struct Asked {
    /// Versions whose bodies are dropped.
    dropped: Vec<(i64, i64)>,
    /// Files that versions come to name.
    named: Vec<(i64, NamedFile)>,
}

impl Asked {
    /// Adds what a batch names, and what it drops where anything of the space names files.
    pub(super) fn add(&mut self, space: &LockedSpace, batch: &Batch, known: &Known) {
        let named = known.naming(space.space, batch);
        let named = named.flat_map(|named| &named.files);
        self.named.extend(named.map(|file| (space.space, *file)));
        if space.file_names == 0 {
            return;
        }
        let dropped = batch.drop_bodies.iter();
        let dropped = dropped.filter_map(|id| known.versions.get(&(space.space, *id)));
        self.dropped
            .extend(dropped.map(|version| (space.space, version.no)));
    }
}

/// The files that versions named whose bodies are dropped, and those named from now on, with how
/// many versions each, their rows, and whether another size of the id is kept.
const TOUCHED: &str = "WITH touched AS MATERIALIZED (
        SELECT space, id, size, sum(added)::bigint AS added, sum(removed)::bigint AS removed
        FROM (
            SELECT n.space, n.id, n.size, 0 AS added, 1 AS removed
            FROM unnest($1::bigint[], $2::bigint[]) AS asked (space, version)
            JOIN file_names n ON n.space = asked.space AND n.version = asked.version
            UNION ALL
            SELECT space, id, size, 1, 0
            FROM unnest($3::bigint[], $4::bytea[], $5::bigint[]) AS asked (space, id, size)
        ) each
        GROUP BY space, id, size
    )
    SELECT t.space, t.id, t.size, t.added, t.removed,
           f.names, f.stage, f.whole, f.writer IS NOT NULL, f.part_bytes, EXISTS (
               SELECT FROM files k
               WHERE k.space = t.space AND k.id = t.id AND k.stage = 1 AND k.size <> t.size
           )
    FROM touched t LEFT JOIN files f ON f.space = t.space AND f.id = t.id AND f.size = t.size";

/// Reads the files that are touched, by space; without a round trip where none can be.
pub(super) async fn look(
    connection: &mut PgConnection,
    asked: &Asked,
) -> Result<HashMap<i64, Vec<TouchedFile>>, sqlx::Error> {
    let mut touched: HashMap<i64, Vec<TouchedFile>> = HashMap::new();
    if asked.dropped.is_empty() && asked.named.is_empty() {
        return Ok(touched);
    }
    let rows = sqlx::query(TOUCHED)
        .bind(column(&asked.dropped, |(space, _)| *space))
        .bind(column(&asked.dropped, |(_, version)| *version))
        .bind(column(&asked.named, |(space, _)| *space))
        .bind(column(&asked.named, |(_, file)| {
            file.id.as_bytes().as_slice()
        }))
        .bind(column(&asked.named, |(_, file)| to_integer(file.size)))
        .fetch_all(connection)
        .await?;
    for row in &rows {
        let files = touched.entry(row.try_get(0)?).or_default();
        files.push(touched_file(row)?);
    }
    Ok(touched)
}

fn touched_file(row: &PgRow) -> Result<TouchedFile, sqlx::Error> {
    let names: Option<i64> = row.try_get(5)?;
    let stored = match names {
        None => None,
        Some(names) => Some(FileRow {
            names,
            stage: Stage::read(row.try_get::<i16, _>(6)?.into()).map_err(decoding)?,
            is_whole: row.try_get(7)?,
            is_begun: row.try_get(8)?,
            part_bytes: row.try_get(9)?,
        }),
    };
    Ok(TouchedFile {
        named: named_file(row.try_get(1)?, row.try_get(2)?).map_err(decoding)?,
        added: row.try_get(3)?,
        removed: row.try_get(4)?,
        row: stored,
        is_other_size: row.try_get(10)?,
    })
}

/// The rows about files that batches of different spaces write.
#[derive(Default)]
pub(super) struct Writes {
    /// Versions with the files they come to name.
    named: Vec<(i64, i64, NamedFile)>,
    /// Versions whose names go.
    dropped: Vec<(i64, i64)>,
    /// Files with how many versions name them, and their stages.
    written: Vec<(i64, NamedFile, i64, Stage)>,
    forgotten: Vec<(i64, NamedFile)>,
    /// Versions whose files are withheld from now on, and no more.
    withheld: Vec<(i64, i64)>,
    released: Vec<(i64, i64)>,
}

impl Writes {
    /// Adds what a batch changes: `named` are its versions by number, `dropped` those whose
    /// bodies go.
    pub(super) fn add(
        &mut self,
        space: i64,
        changed: &ChangedFiles,
        named: impl Iterator<Item = (i64, NamedFile)>,
        dropped: &[(i64, i64)],
    ) {
        self.named.extend(named.map(|(no, file)| (space, no, file)));
        self.dropped.extend(dropped);
        let written = changed.written.iter();
        self.written
            .extend(written.map(|(file, names, stage)| (space, *file, *names, *stage)));
        let forgotten = changed.forgotten.iter();
        self.forgotten.extend(forgotten.map(|file| (space, *file)));
    }

    /// Adds versions, by number, whose files a batch withholds from now on, and no more.
    pub(super) fn withhold(
        &mut self,
        space: i64,
        withheld: impl Iterator<Item = i64>,
        released: impl Iterator<Item = i64>,
    ) {
        self.withheld.extend(withheld.map(|no| (space, no)));
        self.released.extend(released.map(|no| (space, no)));
    }

    /// Writes them in a statement or two, if there are any.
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
        if self.written.is_empty() && self.forgotten.is_empty() {
            return Ok(());
        }
        let (named, written, forgotten) = (&self.named, &self.written, &self.forgotten);
        sqlx::query(WRITE)
            .bind(column(named, |(space, ..)| *space))
            .bind(column(named, |(_, version, _)| *version))
            .bind(column(named, |(.., file)| file.id.as_bytes().as_slice()))
            .bind(column(named, |(.., file)| to_integer(file.size)))
            .bind(column(&self.dropped, |(space, _)| *space))
            .bind(column(&self.dropped, |(_, version)| *version))
            .bind(column(forgotten, |(space, _)| *space))
            .bind(column(forgotten, |(_, file)| file.id.as_bytes().as_slice()))
            .bind(column(forgotten, |(_, file)| to_integer(file.size)))
            .bind(column(written, |(space, ..)| *space))
            .bind(column(written, |(_, file, ..)| {
                file.id.as_bytes().as_slice()
            }))
            .bind(column(written, |(_, file, ..)| to_integer(file.size)))
            .bind(column(written, |(.., names, _)| *names))
            .bind(column(written, |(.., stage)| stage.number()))
            .execute(connection)
            .await?;
        Ok(())
    }
}

const WITHHOLD: &str = "WITH released AS (
        DELETE FROM withheld w
        USING unnest($3::bigint[], $4::bigint[]) AS gone (space, version)
        WHERE w.space = gone.space AND w.version = gone.version
    )
    INSERT INTO withheld (space, version) SELECT * FROM unnest($1::bigint[], $2::bigint[])";

const WRITE: &str = "WITH named AS (
        INSERT INTO file_names (space, version, id, size)
        SELECT * FROM unnest($1::bigint[], $2::bigint[], $3::bytea[], $4::bigint[])
    ), dropped AS (
        DELETE FROM file_names n
        USING unnest($5::bigint[], $6::bigint[]) AS gone (space, version)
        WHERE n.space = gone.space AND n.version = gone.version
    ), forgotten AS (
        DELETE FROM files f
        USING unnest($7::bigint[], $8::bytea[], $9::bigint[]) AS gone (space, id, size)
        WHERE f.space = gone.space AND f.id = gone.id AND f.size = gone.size
    )
    INSERT INTO files (space, id, size, names, stage, since)
    SELECT *, extract(epoch FROM now())::bigint
    FROM unnest($10::bigint[], $11::bytea[], $12::bigint[], $13::bigint[], $14::smallint[])
    ON CONFLICT (space, id, size) DO UPDATE SET
        names = excluded.names,
        stage = excluded.stage,
        since = CASE WHEN files.stage = excluded.stage THEN files.since ELSE excluded.since END";
