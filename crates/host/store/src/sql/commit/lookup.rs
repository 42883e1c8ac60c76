//! Fetches the stored state that a group of batches refers to, in one statement.

use std::collections::{BTreeSet, HashMap, HashSet};

use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_sync::item::Item;
use minca_sync::shallow::Sums;
use rows::{Batch, VersionFiles};

use super::files::TouchedFile;
use super::runs::{CollectionNumber, StoredRun};
use crate::codec::item;
use crate::error::StoreResult;
use crate::model::SpaceBatch;
use crate::packing::unpack_key;
use crate::sql::collection_name::escape;
use crate::sql::list::{List, ListStatement};
use crate::sql::row::Row;
use crate::sql::transaction::Transaction;
use crate::version_codec::decode_note;

/// A note's SHA-256, by which notes are deduplicated.
pub(super) type NoteHash = [u8; 32];

/// One input row of a [`Lookup`]. It names at most one collection, one account, one
/// note and one version of a space. These four keys are unrelated to each other. They share a row
/// so that a batch with one version needs only one row.
struct Keys<'a> {
    space: i64,
    collection: Option<&'a str>,
    /// The account's DID and its string.
    account: Option<(Did, &'a str)>,
    note: Option<NoteHash>,
    version: Option<ContentId>,
}

/// The collections, accounts, notes and versions whose stored rows a group commit must read.
#[derive(Default)]
pub(super) struct Lookup<'a> {
    rows: Vec<Keys<'a>>,
}

/// The rows found by a [`Lookup`], keyed by space number.
#[derive(Default)]
pub(super) struct StoredState {
    pub(super) collections: HashMap<(i64, String), (i32, Sums)>,
    /// The last run of each collection that gains versions.
    pub(super) last_runs: HashMap<CollectionNumber, StoredRun>,
    pub(super) accounts: HashMap<(i64, Did), i32>,
    /// The number and the stored contents of each note. The contents may be damaged.
    pub(super) notes: HashMap<(i64, NoteHash), (i32, Vec<u8>)>,
    pub(super) versions: HashMap<(i64, ContentId), VersionState>,
    /// Files whose reference counts change.
    pub(super) files: HashMap<i64, Vec<TouchedFile>>,
}

#[derive(Clone, Debug)]
pub(super) struct VersionState {
    pub(super) no: i64,
    pub(super) key: String,
    pub(super) deleted: bool,
    /// The length of the body, if there is one.
    pub(super) body: Option<u64>,
    /// The version's collection and item, which identify the sums to update when the version gains
    /// or loses its body. `None` if the version is in the shallow set with or without its body,
    /// because no sum then needs an update.
    pub(super) location: Option<(String, Item)>,
    pub(super) is_embargoed: bool,
}

/// For each row of [`Keys`], selects the account, the note, and the collection with its last run.
/// Postgres finds a collection by the SHA-256 of its name, because its index is on that hash. SQLite
/// compares the name itself.
macro_rules! select_keys {
    ($more_columns:literal, $more_joins:literal) => {
        concat!(
            "SELECT requested.position, a.account, n.note, n.bytes,
                c.collection, c.items, c.sum, c.shallow, r.first, r.items, r.sum, r.shallow",
            $more_columns,
            " FROM $rows
            LEFT JOIN accounts a ON a.space = requested.space AND a.did = requested.did
            LEFT JOIN notes n ON n.space = requested.space AND n.sha256 = requested.sha256
            LEFT JOIN collections c ON c.space = requested.space
                AND /*postgres*/ sha256(c.name::bytea) = sha256(requested.name::bytea) /*sqlite c.name = requested.name*/
            LEFT JOIN runs r ON r.space = c.space AND r.collection = c.collection AND r.first = (
                SELECT l.first FROM runs l WHERE l.space = c.space AND l.collection = c.collection
                ORDER BY l.first DESC LIMIT 1) ",
            $more_joins
        )
    };
}

/// New records refer to no stored version. Postgres opens every table of a statement, used or not.
pub(super) const WITHOUT_VERSIONS: &str = select_keys!("", "");

/// Also selects the version with its collection.
pub(super) const WITH_VERSIONS: &str = select_keys!(
    ", v.no, v.key, v.deleted, CASE WHEN v.body IS NOT NULL THEN v.body_bytes END,
        CASE WHEN NOT v.always_shallow THEN v.timestamp END, w.version IS NOT NULL,
        vc.name, vc.collection, vc.items, vc.sum, vc.shallow",
    "LEFT JOIN versions v ON v.space = requested.space AND same_id(v.id, requested.id)
    LEFT JOIN withheld_versions w ON w.space = v.space AND w.version = v.no
    LEFT JOIN collections vc ON vc.space = v.space AND vc.collection = v.collection"
);

impl<'a> Lookup<'a> {
    /// Adds the collections, accounts, notes and stored versions that a batch refers to. The
    /// versions that the batch inserts are not looked up, because a unique constraint rejects any
    /// that already exist.
    pub(super) fn add(&mut self, space: i64, entry: &'a SpaceBatch) {
        let SpaceBatch { batch, encoded, .. } = entry;
        let inserts = || batch.inserts.iter();
        let inserted: HashSet<ContentId> = inserts().map(|row| row.id).collect();
        let heads = batch.records.iter();
        let heads = heads.flat_map(|record| [Some(record.current), record.first]);
        let versions = heads
            .flatten()
            .filter(|id| !inserted.contains(id))
            .chain(batch.body_changes().map(|(id, _)| *id))
            .chain(batch.released.iter().map(|refs| refs.version));
        let mut versions = distinct(versions);
        let mut collections = distinct(inserts().map(|row| row.collection.as_str()));
        let mut accounts = encoded
            .accounts
            .iter()
            .map(|(did, text)| (*did, text.as_str()));
        let mut notes = encoded.notes.iter().map(|note| note.hash);
        let count = versions
            .len()
            .max(collections.len())
            .max(accounts.len())
            .max(notes.len());
        self.rows.extend((0..count).map(|_| Keys {
            space,
            collection: collections.next(),
            account: accounts.next(),
            note: notes.next(),
            version: versions.next(),
        }));
    }

    pub(super) fn statement(&self, sql: &'static str) -> ListStatement<'_> {
        List::of(&self.rows)
            .with_position()
            .with("space", |keys| keys.space)
            .with("name", |keys| keys.collection.map(escape))
            .with("did", |keys| keys.account.map(|(_, text)| text))
            .with("sha256", |keys| keys.note)
            .with("id", |keys| keys.version)
            .statement(sql)
    }

    pub(super) async fn fetch(&self, tx: &mut Transaction<'_>) -> StoreResult<StoredState> {
        let mut stored = StoredState::default();
        let sql = if self.rows.iter().any(|keys| keys.version.is_some()) {
            WITH_VERSIONS
        } else {
            WITHOUT_VERSIONS
        };
        for row in tx.fetch_rows(&self.statement(sql)).await? {
            stored.add(row.requested(&self.rows)?, &row)?;
        }
        Ok(stored)
    }
}

fn distinct<T: Ord>(keys: impl Iterator<Item = T>) -> impl ExactSizeIterator<Item = T> {
    keys.collect::<BTreeSet<_>>().into_iter()
}

impl StoredState {
    /// Adds a row of the lookup's result.
    fn add(&mut self, keys: &Keys<'_>, row: &Row) -> StoreResult<()> {
        let space = keys.space;
        if let Some(((did, _), number)) = keys.account.zip(row.get(1)?) {
            self.accounts.insert((space, did), number);
        }
        if let Some((hash, number)) = keys.note.zip(row.get(2)?) {
            let note = decode_note(row.get(3).unwrap_or_default());
            self.notes.insert((space, hash), (number, note));
        }
        if let Some((name, number)) = keys.collection.zip(row.get(4)?) {
            let collection = (number, row.sums(5)?);
            self.collections.insert((space, name.into()), collection);
            if !row.is_null(8)? {
                let run = StoredRun::decode(row, 8)?;
                self.last_runs.insert((space, number), run);
            }
        }
        if let Some(id) = keys.version
            && let Some(no) = row.get(12)?
        {
            let name = row.collection_name(18)?;
            let collection = (row.get(19)?, row.sums(20)?);
            self.collections.insert((space, name.clone()), collection);
            let timestamp: Option<i64> = row.get(16)?;
            let item = timestamp.map(|timestamp| item(timestamp, id.digest()));
            let state = VersionState {
                no,
                key: unpack_key(row.get(13)?),
                deleted: row.get(14)?,
                body: row.get(15)?,
                location: item.transpose()?.map(|item| (name, item)),
                is_embargoed: row.get(17)?,
            };
            self.versions.insert((space, id), state);
        }
        Ok(())
    }

    /// Returns the row number of the version `id` if the version is stored and its files are
    /// embargoed, and `None` otherwise.
    pub(super) fn embargoed(&self, space: i64, id: ContentId) -> Option<i64> {
        let version = self.versions.get(&(space, id))?;
        version.is_embargoed.then_some(version.no)
    }

    /// The versions of a batch whose file references take effect in this commit.
    pub(super) fn new_file_references<'batch>(
        &self,
        space: i64,
        batch: &'batch Batch,
    ) -> impl Iterator<Item = &'batch VersionFiles> {
        let released = batch.released.iter();
        let released = released.filter(move |refs| self.embargoed(space, refs.version).is_some());
        batch.files.iter().chain(released)
    }
}
