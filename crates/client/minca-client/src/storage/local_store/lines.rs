//! Indexes the writers' lines (02 §4.10), and notices forks and gaps as versions arrive.

use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::Text;
use minca_record::version::{LogPosition, Version};
use rusqlite::{Result, params};

use crate::storage::database::SpaceDatabase;
use crate::storage::database::sql::{Sql, id_column};

/// A key that has signed stored versions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Signer {
    /// The key's DID.
    pub key: String,
    /// The DID of the account that it signed for.
    pub account: String,
    /// Whether this device wrote those versions. A key that a copy of the device also used is
    /// listed twice.
    pub is_own: bool,
}

/// Two versions at one line position, or a version and a `log.prev` that is not its predecessor in
/// the line.
pub(crate) struct ForkCandidate {
    pub(crate) faulty: ContentId,
    pub(crate) other: ContentId,
    /// The key that signed `faulty`.
    pub(crate) author: String,
    pub(crate) collection: String,
    pub(crate) position: u64,
}

/// The lines of one space.
#[derive(Clone, Copy, Debug)]
pub struct Lines<'a> {
    database: &'a SpaceDatabase,
}

impl<'a> Lines<'a> {
    pub(super) fn new(database: &'a SpaceDatabase) -> Lines<'a> {
        Lines { database }
    }

    /// Returns the keys that have signed a stored version, sorted.
    pub fn signers(self) -> Vec<Signer> {
        let query = "SELECT author, account, is_own FROM signers WHERE space = ?1 ORDER BY author";
        self.database.all(query, params![], |row| {
            Ok(Signer {
                key: row.get(0)?,
                account: row.get(1)?,
                is_own: row.get(2)?,
            })
        })
    }

    /// Returns whether the store has a version signed by `author` that this device did not write.
    /// For the device's own key, that means a copy of the device exists and the next free position
    /// in each line is unknown.
    pub(crate) fn has_foreign_version_by(self, author: &Did) -> bool {
        let query = "SELECT 1 FROM signers WHERE space = ?1 AND author = ?2 AND is_own = 0";
        self.database.exists(query, params![author.to_string()])
    }

    /// Returns whether this device has written a version with the key `author`.
    pub fn has_own_version_by(self, author: &Text) -> bool {
        let query = "SELECT 1 FROM signers WHERE space = ?1 AND author = ?2 AND is_own = 1";
        self.database.exists(query, params![author.as_str()])
    }

    /// Returns the whole versions that arrived after a store's `revision`, and whose keys sign for
    /// `account`. A record's later versions come first. `is_wanted` selects the collections.
    pub(crate) fn signed_for(
        self,
        account: &Did,
        revision: u64,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Vec<ContentId> {
        let query = "SELECT v.id, l.collection FROM versions v INDEXED BY versions_by_revision
                     CROSS JOIN lines l USING (line)
                     WHERE v.space = ?1 AND v.revision > ?2 AND NOT v.is_stub
                     AND EXISTS (SELECT 1 FROM signers s
                                 WHERE s.space = ?1 AND s.author = l.author AND s.account = ?3)
                     ORDER BY v.rank, v.revision";
        let rows: Vec<(ContentId, String)> =
            self.database
                .all(query, params![revision, account.to_string()], |row| {
                    Ok((id_column(row, 0)?, row.get(1)?))
                });
        let wanted = rows.into_iter().filter(|(_, name)| is_wanted(name));
        wanted.map(|(id, _)| id).collect()
    }

    /// Counts the absent versions that a stored version names as its `log.prev`.
    pub(crate) fn missing_predecessors(self) -> usize {
        let query = "SELECT DISTINCT missing FROM gaps WHERE space = ?1";
        self.database.all(query, params![], |_| Ok(())).len()
    }

    /// Returns the versions that a key has signed.
    pub(crate) fn signed_by(self, author: &str) -> Vec<ContentId> {
        let query = "SELECT v.id FROM lines l CROSS JOIN versions v INDEXED BY versions_by_position USING (line)
                     WHERE l.space = ?1 AND l.author = ?2";
        self.database
            .all(query, params![author], |row| id_column(row, 0))
    }

    /// Returns the next position in the line of `author` in a collection. The result is
    /// correct only if all of that key's versions are stored.
    pub(crate) fn next_position(self, author: &Did, collection: &str) -> LogPosition {
        let query = "SELECT position + 1, id FROM versions INDEXED BY versions_by_position
                     WHERE line = (SELECT line FROM lines WHERE space = ?1 AND author = ?2 AND collection = ?3)
                     ORDER BY position DESC";
        let params = params![author.to_string(), collection];
        let next = self.database.first(query, params, |row| {
            Ok(LogPosition {
                n: row.get(0)?,
                prev: Some(id_column(row, 1)?),
            })
        });
        next.unwrap_or(LogPosition { n: 0, prev: None })
    }

    /// Returns the candidates, ordered by the faulty version's position and id.
    pub(crate) fn fork_candidates(self) -> Vec<ForkCandidate> {
        let query = "SELECT faulty.id, other.id, l.author, l.collection, faulty.position
                     FROM fork_candidates c
                     CROSS JOIN versions faulty ON faulty.version = c.faulty
                     CROSS JOIN versions other ON other.version = c.other
                     CROSS JOIN lines l ON l.line = faulty.line
                     WHERE c.space = ?1 ORDER BY faulty.position, faulty.id";
        self.database.all(query, params![], |row| {
            Ok(ForkCandidate {
                faulty: id_column(row, 0)?,
                other: id_column(row, 1)?,
                author: row.get(2)?,
                collection: row.get(3)?,
                position: row.get(4)?,
            })
        })
    }
}

/// Records a new version's signer. Returns the row number of its line.
pub(super) fn ensure_line(
    sql: Sql<'_>,
    space: i64,
    version: &Version,
    is_own: bool,
) -> Result<i64> {
    // An author that is not a valid string cannot be a signing key.
    let author = version.author().as_str().unwrap_or_default();
    sql.execute(
        "INSERT OR IGNORE INTO signers (space, author, account, is_own) VALUES (?1, ?2, ?3, ?4)",
        params![
            space,
            author,
            version.claimed_root().unwrap_or_default(),
            is_own
        ],
    )?;
    let line = (space, author, version.collection());
    let query = "SELECT line FROM lines WHERE space = ?1 AND author = ?2 AND collection = ?3";
    match sql.first(query, line, |row| row.get(0))? {
        Some(row) => Ok(row),
        None => sql.insert(
            "INSERT INTO lines (space, author, collection) VALUES (?1, ?2, ?3)",
            line,
        ),
    }
}

/// Compares the new version in `row` with any other at its position, with its `log.prev`, and with
/// the versions that name it as theirs.
pub(super) fn compare_with_neighbours(
    sql: Sql<'_>,
    space: i64,
    line: i64,
    row: i64,
    version: &Version,
) -> Result<()> {
    let position = version.log().n;
    let add_candidate = |faulty: i64, other: i64| {
        sql.execute(
            "INSERT OR IGNORE INTO fork_candidates (space, faulty, other) VALUES (?1, ?2, ?3)",
            [space, faulty, other],
        )
    };
    let query = "SELECT version FROM versions WHERE line = ?1 AND position = ?2 AND version != ?3";
    if let Some(other) = sql.first(query, params![line, position, row], |row| row.get(0))? {
        add_candidate(row, other)?;
    }

    if let Some(previous) = version.log().prev.map(|id| id.to_string()) {
        let query = "SELECT version, line = ?3 AND position + 1 = ?4 FROM versions WHERE space = ?1 AND id = ?2";
        match sql.first(query, params![space, previous, line, position], |row| {
            row.try_into()
        })? {
            Some((_, true)) => {}
            Some((other, false)) => _ = add_candidate(row, other)?,
            None => {
                sql.execute(
                    "INSERT INTO gaps (space, missing, version) VALUES (?1, ?2, ?3)",
                    params![space, previous, row],
                )?;
            }
        }
    }

    let id = version.id().to_string();
    let successors: Vec<(i64, bool)> = sql.all(
        "SELECT version, line = ?3 AND position - 1 = ?4 FROM gaps CROSS JOIN versions USING (version)
         WHERE gaps.space = ?1 AND missing = ?2",
        params![space, id, line, position],
        |row| row.try_into(),
    )?;
    for (successor, is_next) in successors {
        sql.execute(
            "DELETE FROM gaps WHERE space = ?1 AND missing = ?2",
            params![space, id],
        )?;
        if !is_next {
            add_candidate(successor, row)?;
        }
    }
    Ok(())
}
