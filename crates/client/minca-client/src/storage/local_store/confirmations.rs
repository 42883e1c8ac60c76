//! Tracks which peers have acknowledged this device's versions and the referenced files (05 §9).

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::files::FileId;
use rusqlite::{Result, Row, params};

use crate::storage::database::sql::{Sql, malformed};
use crate::storage::database::{DatabaseError, SpaceDatabase};
use crate::storage::work_done::CONFIRMED_VERSIONS;

/// The value of the column `collection` for a file.
pub(super) const FILES: i64 = 0;

/// The acknowledgements in one space. A file's id here is the [`ContentId`] with its digest.
#[derive(Clone, Copy, Debug)]
pub struct Confirmations<'a> {
    database: &'a SpaceDatabase,
}

impl<'a> Confirmations<'a> {
    pub(super) fn new(database: &'a SpaceDatabase) -> Confirmations<'a> {
        Confirmations { database }
    }

    /// Records and commits that `peer` has these versions or files. Other devices' versions and
    /// unreferenced files are ignored. Returns whether any confirmation is new.
    ///
    /// # Errors
    /// The errors of [`commit`](super::LocalStore::commit).
    pub fn confirm(self, ids: &[ContentId], peer: Did) -> Result<bool, DatabaseError> {
        let mut is_new = false;
        for id in ids {
            if let Some(peers) = self.with_peer(id, peer) {
                is_new = true;
                self.database
                    .write(|sql, space| save(sql, space, id, &peers));
            }
        }
        self.database.commit().map(|()| is_new)
    }

    /// Like [`confirm`](Confirmations::confirm), without a disk sync, for this device's versions.
    /// If a power failure loses the record, the peer's next hello confirms them again.
    pub(crate) fn confirm_versions(self, ids: &[ContentId], peer: Did) -> bool {
        let mut is_new = false;
        for id in ids {
            if let Some(peers) = self.with_peer(id, peer) {
                is_new = true;
                CONFIRMED_VERSIONS.add(1);
                self.database
                    .write_cache(|sql, space| save(sql, space, id, &peers));
            }
        }
        self.database.save_caches();
        is_new
    }

    /// Returns the acknowledgements of `id` with that of `peer`, unless that changes nothing.
    fn with_peer(self, id: &ContentId, peer: Did) -> Option<BTreeSet<Did>> {
        let mut peers = self.load(id)?;
        peers.insert(peer).then_some(peers)
    }

    /// Returns whether `peer` acknowledged this version or file.
    pub fn is_stored_by(self, id: &ContentId, peer: &Did) -> bool {
        self.stored_by(id).contains(peer)
    }

    /// Returns the peers that acknowledged this version or file.
    pub fn stored_by(self, id: &ContentId) -> BTreeSet<Did> {
        self.load(id).unwrap_or_default()
    }

    /// Returns this device's versions that no peer has acknowledged, sorted.
    pub fn unconfirmed(self) -> Vec<ContentId> {
        self.versions_where(BTreeSet::is_empty)
    }

    /// Returns this device's versions whose acknowledgements satisfy `filter`, sorted.
    pub(crate) fn versions_where(self, filter: impl Fn(&BTreeSet<Did>) -> bool) -> Vec<ContentId> {
        let digests = self.digests_where(FILES + 1..=i64::MAX, filter);
        let mut ids: Vec<ContentId> = digests.into_iter().map(ContentId::from_digest).collect();
        ids.sort_unstable();
        ids
    }

    /// Returns this device's versions in a collection that `peer` has not acknowledged.
    pub(crate) fn versions_not_at(self, peer: &Did, collection: &str) -> Vec<ContentId> {
        let query = "SELECT collection FROM collections WHERE space = ?1 AND name = ?2";
        let row = self
            .database
            .first(query, params![collection], |row| row.get(0));
        let digests = row.map(|row| self.digests_where(row..=row, |peers| !peers.contains(peer)));
        digests
            .into_iter()
            .flatten()
            .map(ContentId::from_digest)
            .collect()
    }

    /// Returns the referenced files that `peer` has not acknowledged.
    pub(crate) fn files_not_at(self, peer: &Did) -> Vec<FileId> {
        let digests = self.digests_where(FILES..=FILES, |peers| !peers.contains(peer));
        digests.into_iter().map(FileId::from_bytes).collect()
    }

    /// Returns whether acknowledgements of this version are recorded, as they are for this device's
    /// versions.
    pub(crate) fn has_version(self, id: &ContentId) -> bool {
        let query =
            "SELECT 1 FROM confirmations WHERE space = ?1 AND digest = ?2 AND collection > ?3";
        self.database.exists(query, params![id.digest(), FILES])
    }

    /// A member can list a version's id as a file. The version's row then counts.
    fn load(self, id: &ContentId) -> Option<BTreeSet<Did>> {
        let query = "SELECT peers FROM confirmations CROSS JOIN peer_sets USING (peer_set)
                     WHERE space = ?1 AND digest = ?2 ORDER BY collection DESC";
        self.database
            .first(query, params![id.digest()], peers_column)
    }

    fn digests_where(
        self,
        collections: RangeInclusive<i64>,
        filter: impl Fn(&BTreeSet<Did>) -> bool,
    ) -> Vec<[u8; 32]> {
        self.database.read(|sql, space| {
            let sets: Vec<(BTreeSet<Did>, i64)> =
                sql.all("SELECT peers, peer_set FROM peer_sets", [], |row| {
                    Ok((peers_column(row)?, row.get(1)?))
                })?;
            let mut digests = Vec::new();
            for (_, set) in sets.iter().filter(|(peers, _)| filter(peers)) {
                digests.append(&mut sql.all(
                    "SELECT digest FROM confirmations INDEXED BY confirmations_by_peers
                     WHERE space = ?1 AND peer_set = ?2 AND collection BETWEEN ?3 AND ?4",
                    params![space, set, collections.start(), collections.end()],
                    |row| row.get(0),
                )?);
            }
            Ok(digests)
        })
    }
}

pub(super) fn remove_file(sql: Sql<'_>, space: i64, file: &FileId) -> Result<()> {
    let statement =
        "DELETE FROM confirmations WHERE space = ?1 AND digest = ?2 AND collection = ?3";
    sql.execute(statement, params![space, file.as_bytes(), FILES])
        .map(drop)
}

/// Starts to track a version of this device, or a file if `collection` is [`FILES`].
pub(super) fn add(sql: Sql<'_>, space: i64, digest: &[u8; 32], collection: i64) -> Result<()> {
    let statement =
        "INSERT OR IGNORE INTO confirmations (space, digest, collection) VALUES (?1, ?2, ?3)";
    sql.execute(statement, params![space, digest, collection])
        .map(drop)
}

fn save(sql: Sql<'_>, space: i64, id: &ContentId, peers: &BTreeSet<Did>) -> Result<()> {
    let peers: Vec<String> = peers.iter().map(Did::to_string).collect();
    let peers = peers.join(" ");
    sql.execute(
        "INSERT OR IGNORE INTO peer_sets (peers) VALUES (?1)",
        [&peers],
    )?;
    sql.execute(
        "UPDATE confirmations SET peer_set = (SELECT peer_set FROM peer_sets WHERE peers = ?3)
         WHERE space = ?1 AND digest = ?2",
        params![space, id.digest(), peers],
    )?;
    Ok(())
}

fn peers_column(row: &Row<'_>) -> Result<BTreeSet<Did>> {
    let peers = row.get_ref(0)?.as_str()?.split_whitespace();
    peers
        .map(|peer| Did::parse_trusted(peer).map_err(|_| malformed()))
        .collect()
}
