//! The upload, lookup and deletion of files. The column `files.stage` holds a [`Stage`].

use std::collections::BTreeMap;
use std::ops::Bound;

use minca_record::content_id::ContentId;
use minca_record::files::{FileId, FileRef};
use rows::{PendingFile, PendingFiles, part_bytes};
use store_macros::operation;

use crate::codec;
use crate::error::{StoreResult, corrupt};
use crate::model::{DroppedFile, FetchingSpace, FileUpload, KeptFile, Lease, Shard, StoredFile};
use crate::permit::DeletionPermit;
use crate::sql::Store;
use crate::sql::backup_writes::close_writers;
use crate::sql::commit::files::{Stage, counted_bytes};
use crate::sql::dialect::Sql;
use crate::sql::param::{Params, Repeated, column};
use crate::sql::row::{FromRow, Row};
use crate::sql::states::{file_is, file_stage};
use crate::sql::transaction::Transaction;

/// Selects a page of a space's files to fetch, one row per file. If there are none, it selects a
/// single row whose file columns are NULL. The last column lists the uploaded parts, separated by
/// commas.
pub(crate) const TO_FETCH: Sql = Sql::PerDatabase {
    postgres: concat!(
        "SELECT s.file_bytes, f.id, f.size, f.since, (
            SELECT string_agg(p.part::text, ',') FROM file_parts p
            WHERE p.space = s.space AND p.id = f.id AND p.size = f.size
        )
        FROM spaces s
        LEFT JOIN LATERAL (
            SELECT id, size, since FROM files
            WHERE space = s.space AND ",
        file_is!(ToFetch),
        " AND (since, id, size) < ($2, $3, $4)
            ORDER BY since DESC, id DESC, size DESC LIMIT $5
        ) f ON true
        WHERE s.id = $1 AND s.is_kept
        ORDER BY f.since DESC, f.id DESC, f.size DESC"
    ),
    sqlite: concat!(
        "SELECT s.file_bytes, f.id, f.size, f.since, (
            SELECT group_concat(p.part) FROM file_parts p
            WHERE p.space = f.space AND p.id = f.id AND p.size = f.size
        )
        FROM spaces s
        LEFT JOIN files f
            ON f.space = s.space AND ",
        file_is!(f, ToFetch),
        " AND (f.since, f.id, f.size) < ($2, $3, $4)
        WHERE s.id = $1 AND s.is_kept
        ORDER BY f.since DESC, f.id DESC, f.size DESC LIMIT $5"
    ),
};

pub(crate) const SPACES_WITH_FILES_TO_FETCH: &str = "SELECT id, files_to_fetch_since, space
    FROM spaces WHERE shard = $1 AND is_hosted AND files_to_fetch_since IS NOT NULL
        AND restore_priority IS NULL AND (files_to_fetch_since, space) > ($2, $3)
    ORDER BY files_to_fetch_since, space LIMIT $4";

/// Selects up to `$3` embargoed versions of the space `$1` after the version `$2`. Looks up the
/// number of `$2` once, and then reads one page from the index.
pub(crate) const EMBARGOED_VERSIONS: Sql = Sql::PerDatabase {
    postgres: "WITH target AS MATERIALIZED (
            SELECT s.space, coalesce(
                (SELECT a.no FROM versions a WHERE a.space = s.space AND same_id(a.id, $2)), 0
            ) AS after
            FROM spaces s WHERE s.id = $1 AND s.is_hosted
        )
        SELECT v.id FROM target
        CROSS JOIN LATERAL (
            SELECT w.space, w.version FROM withheld_versions w
            WHERE w.space = target.space AND w.version > target.after
            ORDER BY w.version LIMIT $3
        ) page
        JOIN versions v ON v.space = page.space AND v.no = page.version
        ORDER BY page.version",
    sqlite: "SELECT v.id FROM spaces s
        CROSS JOIN withheld_versions w ON w.space = s.space AND w.version > coalesce(
            (SELECT a.no FROM versions a WHERE a.space = s.space AND a.id = $2), 0
        )
        CROSS JOIN versions v ON v.no = w.version
        WHERE s.id = $1 AND s.is_hosted
        ORDER BY w.version LIMIT $3",
};

/// Selects a file's upload, with one row per uploaded part. If no part is uploaded, it selects a
/// single row whose part columns are NULL. The condition on the stage is applied after the lookup
/// by key, so that Postgres does not scan the index of files to fetch.
pub(crate) const UPLOAD: &str = concat!(
    "WITH found AS MATERIALIZED (
        SELECT f.space, f.id, f.size, f.stage, f.writer, f.upload
        FROM spaces s INNER JOIN files f ON f.space = s.space AND f.id = $2 AND f.size = $3
        WHERE s.id = $1
    )
    SELECT f.writer, f.upload, p.part, p.tag
    FROM found f LEFT JOIN file_parts p ON p.space = f.space AND p.id = f.id AND p.size = f.size
    WHERE ",
    file_is!(f, ToFetch),
    " AND f.writer IS NOT NULL"
);

// In the next statements, `$1` to `$3` are a file's key: space, id and size.

const UPLOAD_STATE: &str =
    "SELECT stage, upload, part_bytes FROM files WHERE space = $1 AND id = $2 AND size = $3";

const DELETE_PARTS: &str = "DELETE FROM file_parts WHERE space = $1 AND id = $2 AND size = $3";

const BEGIN_UPLOAD: &str = "UPDATE files SET writer = $4, upload = $5, part_bytes = 0
    WHERE space = $1 AND id = $2 AND size = $3";

const INSERT_PART: &str = "INSERT INTO file_parts (space, id, size, part, tag)
    VALUES ($1, $2, $3, $4, $5) ON CONFLICT (space, id, size, part) DO NOTHING";

const UPDATE_PART: &str = "UPDATE file_parts SET tag = $5
    WHERE space = $1 AND id = $2 AND size = $3 AND part = $4";

const ADD_PART_BYTES: &str = "UPDATE files SET part_bytes = part_bytes + $4
    WHERE space = $1 AND id = $2 AND size = $3";

/// Records that a file is complete in the bucket, and sets its `Stage` to `$4`. `$6` is whether
/// that stage is `Stored`. Versions can claim different sizes for one file id, and each size has
/// its own row, but only one size is true. So if `$6` is true, the rows with other sizes stop being
/// fetched, and the statement returns their `part_bytes`. Postgres first finds those rows by id
/// alone, so that it does not scan the index of files to fetch.
const FINISH_UPLOAD: Sql = Sql::PerDatabase {
    postgres: concat!(
        "WITH parts AS (
            DELETE FROM file_parts WHERE space = $1 AND id = $2 AND size = $3
        ), same_id AS MATERIALIZED (
            SELECT space, id, size, stage FROM files WHERE space = $1 AND id = $2
        ), wrong_sizes AS (
            UPDATE files f SET stage = ",
        file_stage!(WrongSize),
        ", since = extract(epoch FROM now())::bigint
            FROM same_id o
            WHERE f.space = o.space AND f.id = o.id AND f.size = o.size
                AND o.size <> $3 AND ",
        file_is!(o, ToFetch),
        " AND $6
            RETURNING f.part_bytes
        ), completed AS (
            INSERT INTO files (space, id, size, ref_count, stage, since, is_complete, writer)
            VALUES ($1, $2, $3, 0, $4, extract(epoch FROM now())::bigint, true, $5)
            ON CONFLICT (space, id, size) DO UPDATE SET
                stage = excluded.stage,
                since = CASE WHEN files.stage = excluded.stage THEN files.since ELSE excluded.since END,
                is_complete = true, writer = excluded.writer, upload = NULL, part_bytes = 0
        )
        SELECT part_bytes FROM wrong_sizes"
    ),
    sqlite: concat!(
        "DELETE FROM file_parts WHERE space = $1 AND id = $2 AND size = $3;
        INSERT INTO files (space, id, size, ref_count, stage, since, is_complete, writer)
        VALUES ($1, $2, $3, 0, $4, unixepoch(), true, $5)
        ON CONFLICT (space, id, size) DO UPDATE SET
            stage = excluded.stage,
            since = CASE WHEN files.stage = excluded.stage THEN files.since ELSE excluded.since END,
            is_complete = true, writer = excluded.writer, upload = NULL, part_bytes = 0;
        UPDATE files SET stage = ",
        file_stage!(WrongSize),
        ", since = unixepoch()
        WHERE space = $1 AND id = $2 AND size <> $3 AND ",
        file_is!(ToFetch),
        " AND $6
        RETURNING part_bytes"
    ),
};

pub(crate) const STORED_FILE: &str = concat!(
    "SELECT f.id, f.size, f.writer
    FROM spaces s INNER JOIN files f /*sqlite INDEXED BY files_stored*/
        ON f.space = s.space AND f.id = $2 AND ",
    file_is!(f, Stored),
    " WHERE s.id = $1 AND s.is_hosted"
);

pub(crate) const STORED_FILES: Sql = Sql::PerDatabase {
    postgres: concat!(
        "SELECT f.id, f.size, f.writer
        FROM spaces s CROSS JOIN LATERAL (
            SELECT id, size, writer FROM files
            WHERE space = s.space AND id > $2 AND ",
        file_is!(Stored),
        " ORDER BY id LIMIT $3
        ) f
        WHERE s.id = $1 AND s.is_kept ORDER BY f.id"
    ),
    sqlite: concat!(
        "SELECT f.id, f.size, f.writer
        FROM spaces s CROSS JOIN files f INDEXED BY files_stored
            ON f.space = s.space AND f.id > $2 AND ",
        file_is!(f, Stored),
        " WHERE s.id = $1 AND s.is_kept ORDER BY f.id LIMIT $3"
    ),
};

/// Selects the first `$4` stored or lost files of the space `$1` whose id is at least `$2` and is
/// not `$3`. The last column is true if the file is lost.
pub(crate) const KEPT_FILES: &str = concat!(
    "SELECT id, size, writer, ",
    file_is!(ToFetch),
    " FROM files
    WHERE space = (SELECT space FROM spaces WHERE id = $1) AND id >= $2 AND id <> $3
        AND ",
    file_is!(ToFetchOrStored),
    " AND is_complete
    ORDER BY id LIMIT $4"
);

/// Selects true if the file `$2` of the space `$1` is still to be fetched, but may have been in the
/// bucket before. That is so if the file was once complete, or if it was already missing when its
/// space was restored. The second case counts because a restore cannot tell a lost file from a file
/// that was never uploaded.
pub(crate) const MAY_REAPPEAR: &str = concat!(
    "SELECT true
    FROM spaces s INNER JOIN files f ON f.space = s.space AND f.id = $2
    WHERE s.id = $1 AND ",
    file_is!(f, ToFetch),
    " AND (f.is_complete OR f.since <= s.restored_at) LIMIT 1"
);

/// Marks a stored file to be fetched again. The row keeps its store writer, so that the replacement
/// is uploaded to the same key.
const MARK_LOST: &str = concat!(
    "UPDATE files SET stage = ",
    file_stage!(ToFetch),
    ", since = extract(epoch FROM now())::bigint
    WHERE space = $1 AND id = $2 AND ",
    file_is!(Stored),
    " RETURNING id, size, writer"
);

pub(crate) const SPACES_WITH_DROPPED_FILES: &str = "SELECT id FROM spaces
    WHERE shard = $1 AND is_hosted AND files_to_delete_since <= $2 AND restore_priority IS NULL
    ORDER BY files_to_delete_since, space LIMIT $3";

pub(crate) const BEGIN_DELETING_DROPPED: Sql = Sql::PerDatabase {
    postgres: concat!(
        "WITH due AS MATERIALIZED (
            SELECT space, id, size FROM files WHERE space = $1 AND ",
        file_is!(ToDelete),
        " AND since <= $2
            ORDER BY since, id, size LIMIT $3
        )
        UPDATE files f SET stage = ",
        file_stage!(Deleting),
        ", is_complete = false FROM due
        WHERE f.space = due.space AND f.id = due.id AND f.size = due.size
        RETURNING f.id, f.size, f.writer, f.upload"
    ),
    sqlite: concat!(
        "UPDATE files SET stage = ",
        file_stage!(Deleting),
        ", is_complete = false
        WHERE space = $1 AND (id, size) IN (
            SELECT id, size FROM files WHERE space = $1 AND ",
        file_is!(ToDelete),
        " AND since <= $2
            ORDER BY since, id, size LIMIT $3
        )
        RETURNING id, size, writer, upload"
    ),
};

/// Finishes the deletion of files. Affects only files that are being deleted and were not uploaded
/// again since. An unreferenced file loses its row, and a referenced one is fetched again.
pub(crate) const FINISH_DELETING: Sql = Sql::PerDatabase {
    postgres: concat!(
        "WITH found AS MATERIALIZED (
            SELECT f.space, f.id, f.size, f.ref_count, f.stage, f.is_complete
            FROM unnest($1::bigint[], $2::bytea[], $3::bigint[]) AS requested (space, id, size)
            JOIN files f ON f.space = requested.space AND f.id = requested.id AND f.size = requested.size
        ), parts AS (
            DELETE FROM file_parts p USING found
            WHERE p.space = found.space AND p.id = found.id AND p.size = found.size
                AND ",
        file_is!(found, Deleting),
        "), unreferenced AS (
            DELETE FROM files f USING found
            WHERE f.space = found.space AND f.id = found.id AND f.size = found.size
                AND ",
        file_is!(found, Deleting),
        " AND NOT found.is_complete AND found.ref_count = 0
        )
        UPDATE files f SET stage = ",
        file_stage!(ToFetch),
        ", since = extract(epoch FROM now())::bigint,
            writer = NULL, upload = NULL, part_bytes = 0
        FROM found
        WHERE f.space = found.space AND f.id = found.id AND f.size = found.size
            AND ",
        file_is!(found, Deleting),
        " AND NOT found.is_complete AND found.ref_count > 0"
    ),
    sqlite: concat!(
        "DELETE FROM file_parts WHERE space = $1 AND id = $2 AND size = $3
            AND (SELECT stage FROM files WHERE space = $1 AND id = $2 AND size = $3) = ",
        file_stage!(Deleting),
        ";
        DELETE FROM files WHERE space = $1 AND id = $2 AND size = $3
            AND ",
        file_is!(Deleting),
        " AND NOT is_complete AND ref_count = 0;
        UPDATE files SET stage = ",
        file_stage!(ToFetch),
        ", since = unixepoch(), writer = NULL, upload = NULL, part_bytes = 0
        WHERE space = $1 AND id = $2 AND size = $3 AND ",
        file_is!(Deleting),
        " AND NOT is_complete"
    ),
};

/// Adds `$2` to a space's `file_bytes` and `$3` to its `file_refs`, and refreshes the times of its
/// oldest files to delete and to fetch.
pub(crate) const UPDATE_SPACE: &str = concat!(
    "UPDATE spaces SET
        file_bytes = file_bytes + $2,
        file_refs = file_refs + $3,
        files_to_delete_since =
            (SELECT since FROM files WHERE space = $1 AND ",
    file_is!(ToDelete),
    " ORDER BY since LIMIT 1),
        files_to_fetch_since =
            (SELECT since FROM files WHERE space = $1 AND ",
    file_is!(ToFetch),
    " ORDER BY since LIMIT 1)
    WHERE space = $1"
);

/// The upload, lookup and deletion of files. These methods do not change which versions reference a
/// file. Commits do that: when a commit drops a version's body, it also drops the version's file
/// references.
impl Store {
    /// Returns at most `limit` files to fetch, continuing after `after`. The most recently wanted
    /// file comes first; ties are in descending order of id and size.
    #[operation("files", Read)]
    pub async fn files_to_fetch(
        &self,
        space: &ContentId,
        after: Option<&PendingFile>,
        limit: usize,
    ) -> StoreResult<PendingFiles> {
        let (since, id, size): (_, &[u8], _) = match after {
            Some(file) => (
                file.wanted_since,
                file.file_ref.id.as_bytes(),
                file.file_ref.size,
            ),
            // The first page needs a cursor that sorts after every file, because the files are
            // listed in descending order. An id of 33 `0xff` bytes sorts after every real id,
            // which has 32 bytes.
            None => (u64::MAX, &[0xff; 33], u64::MAX),
        };
        let rows: Vec<Row> = self
            .read_all(TO_FETCH, &[space, &since, &id, &size, &limit])
            .await?;
        let mut pending = PendingFiles::default();
        for row in rows {
            pending.stored_bytes = row.get(0)?;
            if !row.is_null(1)? {
                pending.files.push(PendingFile {
                    file_ref: decode_file_ref(&row, 1)?,
                    wanted_since: row.get(3)?,
                    stored_parts: parse_parts(row.get(4)?)?,
                });
            }
        }
        Ok(pending)
    }

    /// Returns at most `limit` hosted spaces with files to fetch, continuing after `after`. The
    /// space that has waited longest comes first, and spaces that await a restore are omitted.
    #[operation("maintenance", Read)]
    pub async fn spaces_with_files_to_fetch(
        &self,
        shard: Shard,
        after: Option<FetchingSpace>,
        limit: usize,
    ) -> StoreResult<Vec<FetchingSpace>> {
        let (since, number) = after.map_or((-1, 0), |after| after.position);
        let params: Params = &[&shard, &since, &number, &limit];
        self.read_all(SPACES_WITH_FILES_TO_FETCH, params).await
    }

    /// Returns at most `limit` versions after `after`, in commit order, whose files are not fetched
    /// because the version did not stand when it was committed.
    #[operation("files", Read)]
    pub async fn embargoed_versions(
        &self,
        space: &ContentId,
        after: Option<&ContentId>,
        limit: usize,
    ) -> StoreResult<Vec<ContentId>> {
        self.read_all(EMBARGOED_VERSIONS, &[space, &after, &limit])
            .await
    }

    /// Returns the progress of a file's upload. Returns `None` if none was started or the file is
    /// no longer wanted.
    #[operation("files", Read)]
    pub async fn file_upload(
        &self,
        space: &ContentId,
        file: &FileRef,
    ) -> StoreResult<Option<FileUpload>> {
        let rows: Vec<Row> = self
            .read_all(UPLOAD, &[space, &file.id, &file.size])
            .await?;
        let Some(first) = rows.first() else {
            return Ok(None);
        };
        let mut upload = FileUpload {
            writer: first.get(0)?,
            upload: first.get(1)?,
            parts: BTreeMap::new(),
        };
        for row in &rows {
            if let Some(index) = row.get(2)? {
                upload.parts.insert(index, row.get(3)?);
            }
        }
        Ok(Some(upload))
    }

    /// Records the start of an upload, replacing any earlier upload, which the caller must have
    /// aborted. The caller must also have verified the size against the id. Returns false, and
    /// changes nothing, if the file is no longer wanted.
    #[operation("files", Backup)]
    pub async fn begin_file_upload(
        &self,
        lease: &Lease,
        space: &ContentId,
        file: &FileRef,
        writer: [u8; 16],
        upload: Option<&str>,
    ) -> StoreResult<bool> {
        // A bucket that is a local folder is usually on the same disk as the database. Start no
        // upload if that disk is nearly full, so that room remains for backups.
        self.ensure_room(0).await?;
        let (mut tx, number) = self.begin_for_space(lease, space).await?;
        let key: Params = &[&number, &file.id, &file.size];
        let state: Option<UploadState> = tx.fetch_optional(UPLOAD_STATE, key).await?;
        let Some(state) = state.filter(|state| state.stage == Stage::ToFetch) else {
            tx.roll_back().await?;
            return Ok(false);
        };
        tx.execute(DELETE_PARTS, key).await?;
        tx.execute(
            BEGIN_UPLOAD,
            &[&number, &file.id, &file.size, &writer, &upload],
        )
        .await?;
        if state.part_bytes > 0 {
            add_file_bytes(&mut tx, number, -state.part_bytes).await?;
        }
        tx.commit().await?;
        Ok(true)
    }

    /// Records an uploaded part, which then counts toward the space's size. Returns false if the
    /// file is no longer wanted or `upload` is not the recorded upload.
    #[operation("files", Backup)]
    pub async fn record_file_part(
        &self,
        lease: &Lease,
        space: &ContentId,
        file: &FileRef,
        upload: &str,
        index: u32,
        tag: &str,
    ) -> StoreResult<bool> {
        let (mut tx, number) = self.begin_for_space(lease, space).await?;
        let key: Params = &[&number, &file.id, &file.size];
        let state: Option<UploadState> = tx.fetch_optional(UPLOAD_STATE, key).await?;
        let is_current = state.is_some_and(|state| {
            state.stage == Stage::ToFetch && state.upload.as_deref() == Some(upload)
        });
        if !is_current {
            tx.roll_back().await?;
            return Ok(false);
        }
        let part: Params = &[&number, &file.id, &file.size, &index, &tag];
        if tx.execute(INSERT_PART, part).await? == 0 {
            tx.execute(UPDATE_PART, part).await?;
        } else {
            let bytes = codec::to_integer(part_bytes(file, index));
            tx.execute(ADD_PART_BYTES, &[&number, &file.id, &file.size, &bytes])
                .await?;
            add_file_bytes(&mut tx, number, bytes).await?;
        }
        tx.commit().await?;
        Ok(true)
    }

    /// Records that a file and its chunk list are complete in the bucket. The whole file then
    /// counts toward the space's size, and the host stops fetching any file with the same id but
    /// another claimed size. Returns false if the file is unreferenced or being deleted, in which
    /// case it is queued for deletion.
    #[operation("files", Backup)]
    pub async fn finish_file_upload(
        &self,
        lease: &Lease,
        space: &ContentId,
        file: &FileRef,
        writer: [u8; 16],
    ) -> StoreResult<bool> {
        let (mut tx, number) = self.begin_for_space(lease, space).await?;
        let key: Params = &[&number, &file.id, &file.size];
        let before: Option<UploadState> = tx.fetch_optional(UPLOAD_STATE, key).await?;
        let stage = match before.as_ref().map(|before| before.stage) {
            Some(Stage::Stored) => return tx.roll_back().await.map(|()| true),
            Some(stage) => stage.after_upload(),
            None => Stage::Dropped,
        };
        let is_stored = stage == Stage::Stored;
        let params: Params = &[
            &number,
            &file.id,
            &file.size,
            &stage.number(),
            &writer,
            &is_stored,
        ];
        let wrong_sizes: Vec<i64> = tx.fetch_all(FINISH_UPLOAD, params).await?;
        let old_bytes = before.map_or(0, |old| counted_bytes(file, old.stage, old.part_bytes));
        let released = old_bytes + wrong_sizes.iter().sum::<i64>();
        add_file_bytes(&mut tx, number, counted_bytes(file, stage, 0) - released).await?;
        tx.commit().await?;
        Ok(is_stored)
    }

    /// Looks up a stored file that a whole version references. The lookup takes the same time
    /// whether or not the file exists.
    #[operation("files", Read)]
    pub async fn stored_file(
        &self,
        space: &ContentId,
        id: &FileId,
    ) -> StoreResult<Option<StoredFile>> {
        self.read_optional(STORED_FILE, &[space, id]).await
    }

    /// Returns at most `limit` stored files with ids after `after`, ordered by id.
    #[operation("files", Read)]
    pub async fn stored_files(
        &self,
        space: &ContentId,
        after: Option<FileId>,
        limit: usize,
    ) -> StoreResult<Vec<StoredFile>> {
        let after: &[u8] = after.as_ref().map_or(&[], |id| id.as_bytes());
        self.read_all(STORED_FILES, &[space, &after, &limit]).await
    }

    /// Returns at most `limit` stored or lost files with ids from `from` on, ordered by id.
    #[operation("files", Read)]
    pub async fn kept_files(
        &self,
        space: &ContentId,
        from: Bound<FileId>,
        limit: usize,
    ) -> StoreResult<Vec<KeptFile>> {
        let (first, excluded): (&[u8], &[u8]) = match &from {
            Bound::Unbounded => (&[], &[]),
            Bound::Included(id) => (id.as_bytes(), &[]),
            Bound::Excluded(id) => (id.as_bytes(), id.as_bytes()),
        };
        let rows: Vec<Row> = self
            .read_all(KEPT_FILES, &[space, &first, &excluded, &limit])
            .await?;
        let decode = |row: Row| {
            let is_lost = row.get(3)?;
            let file = StoredFile::from_row(row)?;
            Ok(KeptFile { file, is_lost })
        };
        rows.into_iter().map(decode).collect()
    }

    /// Whether a file that the space lacks may have been in the bucket before, and can reappear
    /// there.
    #[operation("files", Read)]
    pub async fn may_file_reappear(&self, space: &ContentId, id: &FileId) -> StoreResult<bool> {
        Ok(self.read_optional(MAY_REAPPEAR, &[space, id]).await? == Some(true))
    }

    /// Records that a stored file is missing or damaged in the bucket. The file is fetched again,
    /// and its objects stay until the upload replaces them. Returns false if the file was not
    /// stored.
    #[operation("files", Backup)]
    pub async fn mark_file_lost(
        &self,
        lease: &Lease,
        space: &ContentId,
        id: &FileId,
    ) -> StoreResult<bool> {
        let (mut tx, number) = self.begin_for_space(lease, space).await?;
        let lost: Vec<StoredFile> = tx.fetch_all(MARK_LOST, &[&number, id]).await?;
        let size = |file: &StoredFile| counted_bytes(&file.file_ref, Stage::Stored, 0);
        let bytes: i64 = lost.iter().map(size).sum();
        add_file_bytes(&mut tx, number, -bytes).await?;
        tx.commit().await?;
        Ok(!lost.is_empty())
    }

    /// Returns at most `limit` spaces with files that lost their last reference at or before
    /// `cutoff` (seconds since 1970). The space with the oldest such file comes first.
    #[operation("maintenance", Read)]
    pub async fn spaces_with_dropped_files(
        &self,
        shard: Shard,
        cutoff: u64,
        limit: usize,
    ) -> StoreResult<Vec<ContentId>> {
        let params: Params = &[&shard, &cutoff, &limit];
        self.read_all(SPACES_WITH_DROPPED_FILES, params).await
    }

    /// Marks at most `limit` files as being deleted, and returns them. It picks the files that lost
    /// their last reference at or before `cutoff` (seconds since 1970), oldest first. Files whose
    /// deletion was begun but not finished are returned again.
    #[operation("maintenance", Backup)]
    pub async fn begin_deleting_files(
        &self,
        _permit: DeletionPermit,
        lease: &Lease,
        space: &ContentId,
        cutoff: u64,
        limit: usize,
    ) -> StoreResult<Vec<DroppedFile>> {
        let (mut tx, number) = self.begin_for_space(lease, space).await?;
        let params: Params = &[&number, &cutoff, &limit];
        let files = tx.fetch_all(BEGIN_DELETING_DROPPED, params).await?;
        tx.commit().await?;
        Ok(files)
    }

    /// Records that files were deleted from the bucket. A file that a version has referenced during
    /// the deletion is fetched again. A file whose upload finished during the deletion stays queued
    /// for deletion, so that the uploaded objects are removed too.
    #[operation("maintenance", Backup)]
    pub async fn finish_deleting_files(
        &self,
        lease: &Lease,
        space: &ContentId,
        files: &[FileRef],
    ) -> StoreResult<()> {
        let (mut tx, number) = self.begin_for_space(lease, space).await?;
        let columns: Params = &[
            &Repeated::new(number, files),
            &column(files, |file| file.id),
            &column(files, |file| file.size),
        ];
        tx.execute_batch(FINISH_DELETING, columns).await?;
        // A delayed DELETE request from the shard's previous owner may still reach the bucket,
        // and would remove a new upload of the same file at the same object key. Object keys
        // contain the store writer, so stop using that owner's store writers. A new upload then
        // gets another key.
        tx.fetch_rows(&close_writers(&[(number, lease.term)]))
            .await?;
        add_file_bytes(&mut tx, number, 0).await?;
        tx.commit().await
    }
}

/// Adds `bytes` to a space's `file_bytes`, and refreshes the times of its oldest files to fetch and
/// to delete. Call this function after every change of a file's stage, even if `bytes` is 0.
async fn add_file_bytes(tx: &mut Transaction<'_>, space: i64, bytes: i64) -> StoreResult<()> {
    tx.execute(UPDATE_SPACE, &[&space, &bytes, &0_i64]).await?;
    Ok(())
}

struct UploadState {
    stage: Stage,
    upload: Option<String>,
    part_bytes: i64,
}

impl FromRow for UploadState {
    fn from_row(row: Row) -> StoreResult<UploadState> {
        Ok(UploadState {
            stage: Stage::decode(row.get(0)?)?,
            upload: row.get(1)?,
            part_bytes: row.get(2)?,
        })
    }
}

impl FromRow for FetchingSpace {
    fn from_row(row: Row) -> StoreResult<FetchingSpace> {
        Ok(FetchingSpace {
            space: row.get(0)?,
            position: (row.get(1)?, row.get(2)?),
        })
    }
}

impl FromRow for StoredFile {
    fn from_row(row: Row) -> StoreResult<StoredFile> {
        Ok(StoredFile {
            file_ref: decode_file_ref(&row, 0)?,
            writer: row.get(2)?,
        })
    }
}

impl FromRow for DroppedFile {
    fn from_row(row: Row) -> StoreResult<DroppedFile> {
        Ok(DroppedFile {
            file_ref: decode_file_ref(&row, 0)?,
            writer: row.get(2)?,
            upload: row.get(3)?,
        })
    }
}

/// Decodes `id, size`, starting at column `first`.
fn decode_file_ref(row: &Row, first: usize) -> StoreResult<FileRef> {
    codec::file_ref(row.get(first)?, row.get(first + 1)?)
}

/// Parses and sorts a comma-separated list of part indexes.
fn parse_parts(list: Option<&str>) -> StoreResult<Vec<u32>> {
    let parts = list.into_iter().flat_map(|list| list.split(','));
    let parts: Result<Vec<u32>, _> = parts.map(str::parse).collect();
    let mut parts = parts.map_err(|_| corrupt("a file's part list is malformed"))?;
    parts.sort_unstable();
    Ok(parts)
}
