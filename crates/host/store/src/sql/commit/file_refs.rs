//! Reads and writes the file references that a group commit adds and removes.

use std::collections::HashMap;

use minca_record::files::FileRef;
use rows::Batch;

use super::files::{ChangedFiles, FileRow, Stage, TouchedFile};
use super::lookup::StoredState;
use crate::codec::file_ref;
use crate::error::StoreResult;
use crate::sql::backend::LockedSpace;
use crate::sql::list::{List, ListStatement, version_list};
use crate::sql::row::Row;
use crate::sql::states::file_is;
use crate::sql::transaction::Transaction;

/// The file references that a group commit adds or removes, collected so that one statement can
/// read the affected files.
#[derive(Default)]
pub(super) struct FileLookup {
    /// Each entry has a space's number, and either the number of a version whose body is dropped or
    /// a newly referenced file.
    changes: Vec<(i64, Option<i64>, Option<FileRef>)>,
}

/// For each added or removed file reference, selects the file's id and size, its row in `files`,
/// and whether a file with the same id but a different size is stored.
const AFFECTED_FILES: &str = concat!(
    "WITH touched AS MATERIALIZED (
        SELECT requested.space, coalesce(n.id, requested.id) AS id,
            coalesce(n.size, requested.size) AS size, n.id IS NULL AS is_added
        FROM $rows
        LEFT JOIN file_refs n ON n.space = requested.space AND n.version = requested.version
    )
    SELECT t.space, t.id, t.size, t.is_added,
        f.ref_count, f.stage, f.is_complete, f.writer IS NOT NULL, f.part_bytes, EXISTS (
            SELECT 1 FROM files k /*sqlite INDEXED BY files_stored*/
            WHERE k.space = t.space AND k.id = t.id AND ",
    file_is!(k, Stored),
    " AND k.size <> t.size)
    FROM touched t LEFT JOIN files f ON f.space = t.space AND f.id = t.id AND f.size = t.size
    WHERE t.id IS NOT NULL"
);

impl FileLookup {
    /// Adds the file references that a batch creates. Also adds the versions whose bodies the batch
    /// drops, because they lose their file references. If the space has no file references, those
    /// versions have none to lose and are skipped.
    pub(super) fn add(&mut self, locked: &LockedSpace, batch: &Batch, stored: &StoredState) {
        let space = locked.space;
        let added = stored.new_file_references(space, batch);
        let added = added.flat_map(|references| &references.files);
        self.changes
            .extend(added.map(|file| (space, None, Some(*file))));
        if locked.file_refs > 0 {
            let dropped = batch.drop_bodies.iter();
            let dropped = dropped.filter_map(|id| stored.versions.get(&(space, *id)));
            self.changes
                .extend(dropped.map(|version| (space, Some(version.no), None)));
        }
    }

    pub(super) fn statement(&self) -> ListStatement<'_> {
        List::of(&self.changes)
            .with("space", |(space, ..)| *space)
            .with("version", |(_, version, _)| *version)
            .with("id", |(.., file)| file.map(|file| file.id))
            .with("size", |(.., file)| file.map(|file| file.size))
            .statement(AFFECTED_FILES)
    }

    /// Reads the affected files, by space.
    pub(super) async fn fetch(
        &self,
        tx: &mut Transaction<'_>,
    ) -> StoreResult<HashMap<i64, Vec<TouchedFile>>> {
        let mut files: HashMap<(i64, FileRef), TouchedFile> = HashMap::new();
        for row in tx.fetch_rows(&self.statement()).await? {
            let file = decode_file(&row)?;
            let file = files.entry((row.get(0)?, file.file_ref)).or_insert(file);
            if row.get(3)? {
                file.added += 1
            } else {
                file.removed += 1
            }
        }
        let mut by_space: HashMap<i64, Vec<TouchedFile>> = HashMap::new();
        for ((space, _), file) in files {
            by_space.entry(space).or_default().push(file);
        }
        Ok(by_space)
    }
}

fn decode_file(row: &Row) -> StoreResult<TouchedFile> {
    let stored = match row.get(4)? {
        None => None,
        Some(ref_count) => Some(FileRow {
            ref_count,
            stage: Stage::decode(row.get(5)?)?,
            is_complete: row.get(6)?,
            is_upload_started: row.get(7)?,
            part_bytes: row.get(8)?,
        }),
    };
    Ok(TouchedFile {
        file_ref: file_ref(row.get(1)?, row.get(2)?)?,
        added: 0,
        removed: 0,
        row: stored,
        is_wrong_size: row.get(9)?,
    })
}

/// The file-related writes of a group of batches.
#[derive(Default)]
pub(super) struct FileWrites {
    /// The new rows of `file_refs`. Each has a space's number, a version's number, and the file
    /// that the version references.
    references: Vec<(i64, i64, FileRef)>,
    /// The versions whose file references are removed, as pairs of a space's number and a version's
    /// number.
    dropped: Vec<(i64, i64)>,
    /// Files with their new reference counts and stages.
    written: Vec<(i64, FileRef, i64, Stage)>,
    deleted: Vec<(i64, FileRef)>,
    /// For each space: its number, the change in its `file_bytes`, and the change in its
    /// `file_refs`.
    spaces: Vec<(i64, i64, i64)>,
}

const UPSERT_FILES: &str = "INSERT INTO files (space, id, size, ref_count, stage, since)
    SELECT *, extract(epoch FROM now())::bigint FROM $rows WHERE true
    ON CONFLICT (space, id, size) DO UPDATE SET
        ref_count = excluded.ref_count,
        stage = excluded.stage,
        since = CASE WHEN files.stage = excluded.stage THEN files.since ELSE excluded.since END";

const UPDATE_SPACES: &str = concat!(
    "UPDATE spaces AS s SET
        file_bytes = s.file_bytes + requested.bytes,
        file_refs = s.file_refs + requested.refs,
        files_to_delete_since =
            (SELECT since FROM files WHERE space = s.space AND ",
    file_is!(ToDelete),
    " ORDER BY since LIMIT 1),
        files_to_fetch_since =
            (SELECT since FROM files WHERE space = s.space AND ",
    file_is!(ToFetch),
    " ORDER BY since LIMIT 1)
    FROM $rows WHERE s.space = requested.space"
);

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
        self.spaces.push((space, changed.bytes, changed.refs));
    }

    pub(super) fn statements(&self) -> [ListStatement<'_>; 4] {
        [
            List::of(&self.written)
                .with("space", |(space, ..)| *space)
                .with("id", |(_, file, ..)| file.id)
                .with("size", |(_, file, ..)| file.size)
                .with("ref_count", |(.., ref_count, _)| *ref_count)
                .with("stage", |(.., stage)| stage.number())
                .statement(UPSERT_FILES),
            version_list(&self.dropped).delete_from("file_refs"),
            List::of(&self.references)
                .with("space", |(space, ..)| *space)
                .with("version", |(_, version, _)| *version)
                .with("id", |(.., file)| file.id)
                .with("size", |(.., file)| file.size)
                .insert_into("file_refs"),
            List::of(&self.deleted)
                .with("space", |(space, _)| *space)
                .with("id", |(_, file)| file.id)
                .with("size", |(_, file)| file.size)
                .delete_from("files"),
        ]
    }

    /// Updates the spaces' file counters. Must run after [`FileWrites::statements`].
    pub(super) fn update_spaces(&self) -> ListStatement<'_> {
        List::of(&self.spaces)
            .with("space", |(space, ..)| *space)
            .with("bytes", |(_, bytes, _)| *bytes)
            .with("refs", |(.., refs)| *refs)
            .statement(UPDATE_SPACES)
    }
}
