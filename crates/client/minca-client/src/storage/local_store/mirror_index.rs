//! The segments that a device has read in a mirror, and the files that it has verified there
//! (05 §14.5).
//!
//! The index is only a cache. An entry is used while its file has the same stamp, so a stale or
//! restored index only causes files to be read again.

use std::collections::{BTreeMap, BTreeSet};

use minca_record::content_id::ContentId;
use rusqlite::{Result, Row, params};

use super::verified_files::VerifiedFiles;
use super::watermark::Watermark;
use crate::model::RELEASE;
use crate::storage::database::SpaceDatabase;
use crate::storage::database::sql::{Sql, id_column};
use crate::storage::directory::Stamp;

/// Whether a segment of the mirror `?2`, other than the segment `?3`, has the version `v` in its
/// stored form.
const HAS_COPY: &str = "EXISTS (
    SELECT 1 FROM segment_versions copy CROSS JOIN segments s USING (segment)
    WHERE copy.version = v.version AND copy.is_stub <= v.is_stub AND s.mirror = ?2 AND s.segment IS NOT ?3)";

/// A store writer's id and a segment's file name.
pub(crate) type SegmentKey = (String, String);

/// A segment that was read or written.
#[derive(Clone, Copy)]
pub(crate) struct Segment {
    row: i64,
    pub(crate) stamp: Stamp,
    pub(crate) is_small: bool,
    pub(crate) status: Status,
}

/// The result of reading a segment.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Status {
    /// The store has all of its entries. Only such a segment may be compacted.
    Stored,
    /// It had refused entries, or none in a known format, at this length of the access history.
    PartlyRefused(usize),
    /// It has versions that waited for a dependency at this revision of the store.
    Pending(u64),
    /// It does not match its hash. It may still be arriving.
    Damaged,
}

/// The index of one space in one mirror.
pub(crate) struct MirrorIndex {
    database: SpaceDatabase,
    mirror: String,
    /// The mirror has every version up to this revision.
    complete_through: Watermark,
}

impl MirrorIndex {
    pub(super) fn open(database: SpaceDatabase, mirror: String) -> MirrorIndex {
        let complete_through =
            Watermark::new(database.clone(), &format!("mirror {mirror}"), String::new());
        let index = MirrorIndex {
            database,
            mirror,
            complete_through,
        };
        // Pending versions are not stored, and this release may accept what another one refused.
        let query =
            "SELECT segment FROM segments WHERE space = ?1 AND mirror = ?2 AND status != 'stored'
                     AND (status, client_version) != ('partly refused', ?3)";
        let unsettled = index
            .database
            .all(query, params![index.mirror, RELEASE], |row| row.get(0));
        unsettled.into_iter().for_each(|row| index.remove_row(row));
        index
    }

    pub(crate) fn segments(&self) -> Vec<(SegmentKey, Segment)> {
        let query = "SELECT writer, name, segment, stamp, is_small, status, status_value
                     FROM segments WHERE space = ?1 AND mirror = ?2";
        self.database
            .all(query, params![self.mirror], parse_segment)
    }

    /// Returns the segments that have a body which the store has dropped. `format-5.sql` also
    /// marks those of an earlier sync version in this way.
    pub(crate) fn segments_with_superseded_body(&self) -> BTreeSet<SegmentKey> {
        let query = "SELECT writer, name FROM segments WHERE space = ?1 AND mirror = ?2 AND has_superseded_body";
        let keys = self
            .database
            .all(query, params![self.mirror], |row| row.try_into());
        keys.into_iter().collect()
    }

    /// Adds a segment with its stored versions, and whether each is a stub in the segment.
    pub(crate) fn add(
        &self,
        key: &SegmentKey,
        stamp: Stamp,
        is_small: bool,
        status: Status,
        versions: &[(ContentId, bool)],
    ) -> Segment {
        let (status_name, status_value) = match status {
            Status::Stored => ("stored", 0),
            Status::PartlyRefused(length) => ("partly refused", length as u64),
            Status::Pending(revision) => ("pending", revision),
            Status::Damaged => ("damaged", 0),
        };

        let row = self.database.write_cache(|sql, space| {
            let row = sql.insert(
                "INSERT INTO segments (space, mirror, writer, name, stamp, is_small, status, status_value, client_version)
                 VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9)",
                params![space, self.mirror, key.0, key.1, stamp.cast_signed(), is_small, status_name, status_value, RELEASE],
            )?;
            for (id, is_stub) in versions {
                sql.execute(
                    "INSERT OR IGNORE INTO segment_versions SELECT ?3, version, ?4 FROM versions WHERE space = ?1 AND id = ?2",
                    params![space, id.to_string(), row, is_stub],
                )?;
            }
            sql.execute(
                "UPDATE segments SET has_superseded_body = EXISTS (
                     SELECT 1 FROM segment_versions copy CROSS JOIN versions v USING (version)
                     WHERE copy.segment = ?1 AND copy.is_stub < v.is_stub)
                 WHERE segment = ?1",
                [row],
            )?;
            Ok(row)
        });

        Segment {
            row,
            stamp,
            is_small,
            status,
        }
    }

    /// Forgets a segment. Add its replacement first, so that its versions do not count as missing.
    pub(crate) fn remove(&self, segment: Segment) {
        self.remove_row(segment.row);
    }

    fn remove_row(&self, row: i64) {
        let query = format!(
            "SELECT min(v.revision) FROM segment_versions CROSS JOIN versions v USING (version)
             WHERE segment = ?3 AND v.space = ?1 AND NOT {HAS_COPY}"
        );
        let first_lost: Option<Option<u64>> =
            self.database
                .first(&query, params![self.mirror, row], |row| row.get(0));
        if let Some(revision) = first_lost.flatten() {
            self.complete_through
                .set(self.complete_through.get().min(revision.saturating_sub(1)));
        }
        self.database
            .write_cache(|sql, _| sql.execute("DELETE FROM segments WHERE segment = ?1", [row]));
    }

    /// Returns the stored versions that the mirror lacks, by their revisions.
    pub(crate) fn missing_versions(&self) -> BTreeMap<u64, ContentId> {
        let query = format!(
            "SELECT v.revision, v.id FROM versions v INDEXED BY versions_by_revision
             WHERE v.space = ?1 AND v.revision > ?4 AND NOT {HAS_COPY}"
        );
        let after = self.complete_through.get();
        let missing = self.database.all(
            &query,
            params![self.mirror, None::<i64>, after],
            parse_revision_and_id,
        );
        missing.into_iter().collect()
    }

    /// Returns the revision and id of each of a segment's stored versions.
    pub(crate) fn versions_of(&self, segment: &Segment) -> Vec<(u64, ContentId)> {
        let query = "SELECT v.revision, v.id FROM segment_versions CROSS JOIN versions v USING (version) WHERE segment = ?1";
        self.database
            .read(|sql, _| sql.all(query, [segment.row], parse_revision_and_id))
    }

    /// Records that the mirror lacks no version at the store's `revision`.
    pub(crate) fn mark_complete(&self, revision: u64) {
        self.complete_through.set(revision);
    }

    /// Returns the counter up to which the store has had the versions of each of `writer`'s
    /// segments.
    pub(crate) fn own_segments_stored(&self, writer: &str) -> Watermark {
        let task = format!("own segments {}", self.mirror);
        Watermark::new(self.database.clone(), &task, writer.to_owned())
    }

    pub(crate) fn verified_files(&self) -> VerifiedFiles {
        VerifiedFiles::new(self.database.clone(), self.mirror.clone())
    }
}

/// Marks the segments that have the body of the version in `row`, which the store has dropped.
pub(super) fn mark_superseded(sql: Sql<'_>, row: i64) -> Result<()> {
    let statement = "UPDATE segments SET has_superseded_body = 1
                     WHERE segment IN (SELECT segment FROM segment_versions WHERE version = ?1 AND NOT is_stub)";
    sql.execute(statement, [row]).map(drop)
}

fn parse_revision_and_id(row: &Row<'_>) -> Result<(u64, ContentId)> {
    Ok((row.get(0)?, id_column(row, 1)?))
}

fn parse_segment(row: &Row<'_>) -> Result<(SegmentKey, Segment)> {
    let status = match row.get_ref(5)?.as_str()? {
        "stored" => Status::Stored,
        "partly refused" => Status::PartlyRefused(row.get(6)?),
        "pending" => Status::Pending(row.get(6)?),
        _ => Status::Damaged,
    };
    let segment = Segment {
        row: row.get(2)?,
        stamp: i64::cast_unsigned(row.get(3)?),
        is_small: row.get(4)?,
        status,
    };
    Ok(((row.get(0)?, row.get(1)?), segment))
}
