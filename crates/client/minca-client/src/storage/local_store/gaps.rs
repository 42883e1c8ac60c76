//! The gaps in the writers' lines (05 §9), and which of them the user has been told about.

use minca_record::content_id::ContentId;
use rusqlite::params;

use crate::storage::database::SpaceDatabase;
use crate::storage::database::sql::id_column;

/// The number of refusals that a device remembers. A forgotten one can only cause a needless
/// warning.
const MAX_REFUSALS: i64 = 100_000;

/// A version that is missing although its writer's next version is stored. Earlier ones may be
/// missing too.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Gap {
    /// The id of the missing version.
    pub missing: ContentId,
    /// The DID of the writer's device key.
    pub author: String,
    /// The collection of the line.
    pub collection: String,
}

/// The gaps of one space.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Gaps<'a> {
    database: &'a SpaceDatabase,
}

impl<'a> Gaps<'a> {
    pub(super) fn new(database: &'a SpaceDatabase) -> Gaps<'a> {
        Gaps { database }
    }

    /// Returns the gaps that were not reported, except where this device has refused the missing
    /// version.
    pub(crate) fn unreported(self) -> Vec<Gap> {
        let query = "SELECT g.missing, l.author, l.collection
                     FROM gaps g CROSS JOIN versions v USING (version) CROSS JOIN lines l USING (line)
                     WHERE g.space = ?1 AND NOT g.is_reported
                     AND NOT EXISTS (SELECT 1 FROM refused_versions r WHERE r.space = ?1 AND r.id = g.missing)";
        self.database.all(query, params![], |row| {
            Ok(Gap {
                missing: id_column(row, 0)?,
                author: row.get(1)?,
                collection: row.get(2)?,
            })
        })
    }

    pub(crate) fn mark_reported(self, gaps: &[Gap]) {
        let statement = "UPDATE gaps SET is_reported = 1 WHERE space = ?1 AND missing = ?2";
        self.database.write_cache(|sql, space| {
            for gap in gaps {
                sql.execute(statement, params![space, gap.missing.to_string()])?;
            }
            Ok(())
        });
        self.database.save_caches();
    }

    /// Records that this device has refused a version whose id and signature are valid.
    pub(crate) fn mark_refused(self, id: ContentId) {
        self.database.write_cache(|sql, space| {
            sql.execute(
                "INSERT OR IGNORE INTO refused_versions (space, id) VALUES (?1, ?2)",
                params![space, id.to_string()],
            )?;
            sql.execute(
                "DELETE FROM refused_versions WHERE refusal <= (SELECT max(refusal) FROM refused_versions) - ?1",
                [MAX_REFUSALS],
            )
        });
    }
}
