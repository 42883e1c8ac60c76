//! Fetches the stored state that a group of batches refers to, in one round trip.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use engine::rows::{Batch, VersionFiles};
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::hash::sha256;
use minca_sync::item::Item;
use minca_sync::shallow::Sums;
use sqlx::postgres::PgRow;
use sqlx::{PgConnection, Row};

use crate::codec::{item, sums};
use crate::error::{StoreError, corrupt};
use crate::sql::collection_name::{escape, unescape};
use crate::sql::commit::files::TouchedFile;
use crate::sql::param::column;

/// A note's SHA-256, by which notes are deduplicated.
pub(super) type NoteHash = [u8; 32];

/// The keys to look up, each with its space number.
#[derive(Default)]
pub(super) struct Lookup<'a> {
    collections: BTreeSet<(i64, &'a str)>,
    accounts: BTreeMap<(i64, Did), String>,
    notes: BTreeSet<(i64, NoteHash)>,
    versions: BTreeSet<(i64, ContentId)>,
    /// Versions whose withheld files are released.
    released: BTreeSet<(i64, ContentId)>,
}

/// The rows found by a [`Lookup`].
#[derive(Default)]
pub(super) struct StoredState {
    pub(super) collections: HashMap<(i64, String), (i32, Sums)>,
    pub(super) accounts: HashMap<(i64, Did), i32>,
    pub(super) notes: HashMap<(i64, NoteHash), i32>,
    pub(super) versions: HashMap<(i64, ContentId), VersionState>,
    /// The numbers of the released versions that were in fact withheld.
    pub(super) released: HashMap<(i64, ContentId), i64>,
    /// Files whose reference counts change, by space.
    pub(super) files: HashMap<i64, Vec<TouchedFile>>,
}

impl StoredState {
    /// Adds the collection in a row of [`LOOKUP`], and returns its name.
    fn add_collection(&mut self, space: i64, row: &PgRow) -> Result<String, sqlx::Error> {
        let name = unescape(row.try_get(7)?);
        let sums =
            sums(row.try_get(9)?, row.try_get(10)?, row.try_get(11)?).map_err(decode_error)?;
        self.collections
            .insert((space, name.clone()), (row.try_get(8)?, sums));
        Ok(name)
    }

    /// The versions of a batch whose file references take effect in this commit.
    pub(super) fn new_file_references<'batch>(
        &self,
        space: i64,
        batch: &'batch Batch,
    ) -> impl Iterator<Item = &'batch VersionFiles> {
        let released = batch.released.iter();
        let released =
            released.filter(move |refs| self.released.contains_key(&(space, refs.version)));
        batch.files.iter().chain(released)
    }
}

#[derive(Clone, Debug)]
pub(super) struct VersionState {
    pub(super) no: i64,
    pub(super) key: String,
    pub(super) deleted: bool,
    /// The length of the body, if there is one.
    pub(super) body: Option<u64>,
    /// Its collection and item, unless it is always shallow.
    pub(super) location: Option<(String, Item)>,
}

impl<'a> Lookup<'a> {
    /// Adds the keys that a batch refers to. The versions it inserts are not looked up: a unique
    /// constraint rejects duplicates.
    pub(super) fn add(&mut self, space: i64, batch: &'a Batch) {
        let inserted: HashSet<ContentId> = batch.inserts.iter().map(|row| row.id).collect();
        for row in &batch.inserts {
            self.collections.insert((space, &row.collection));
            self.accounts
                .entry((space, row.root))
                .or_insert_with(|| row.root.to_string());
            if let Some(note) = &row.proof {
                self.notes.insert((space, sha256(note)));
            }
        }
        for (id, _) in &batch.add_bodies {
            self.versions.insert((space, *id));
        }
        for id in &batch.drop_bodies {
            self.versions.insert((space, *id));
        }
        for record in &batch.records {
            let heads = [Some(record.current), record.first].into_iter().flatten();
            let heads = heads.filter(|id| !inserted.contains(id));
            self.versions.extend(heads.map(|id| (space, id)));
        }
        let released = batch.released.iter().map(|refs| (space, refs.version));
        self.released.extend(released);
    }
}

// The row kinds of `LOOKUP`.
const COLLECTION: i32 = 0;
const ACCOUNT: i32 = 1;
const NOTE: i32 = 2;
const VERSION: i32 = 3;
const RELEASED: i32 = 4;

/// Each row identifies its key by a 1-based position in the parameter arrays.
const LOOKUP: &str = "SELECT 0, requested.position, NULL::bigint, NULL::bigint, NULL::bigint, NULL::text, NULL::boolean,
        c.name, c.collection, c.items, c.sum, c.shallow
    FROM unnest($1::bigint[], $2::text[]) WITH ORDINALITY AS requested (space, name, position)
    JOIN collections c ON c.space = requested.space AND sha256(c.name::bytea) = sha256(requested.name::bytea)
    UNION ALL
    SELECT 1, requested.position, a.account, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL
    FROM unnest($3::bigint[], $4::text[]) WITH ORDINALITY AS requested (space, did, position)
    JOIN accounts a ON a.space = requested.space AND a.did = requested.did
    UNION ALL
    SELECT 2, requested.position, n.note, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL
    FROM unnest($5::bigint[], $6::bytea[]) WITH ORDINALITY AS requested (space, sha256, position)
    JOIN notes n ON n.space = requested.space AND n.sha256 = requested.sha256
    UNION ALL
    SELECT 3, requested.position, v.no, octet_length(v.body), CASE WHEN NOT v.always_shallow THEN v.timestamp END,
        v.key, v.deleted, c.name, c.collection, c.items, c.sum, c.shallow
    FROM unnest($7::bigint[], $8::bytea[]) WITH ORDINALITY AS requested (space, id, position)
    JOIN versions v ON v.space = requested.space AND v.id = requested.id
    JOIN collections c ON c.space = v.space AND c.collection = v.collection
    UNION ALL
    SELECT 4, requested.position, v.no, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL
    FROM unnest($9::bigint[], $10::bytea[]) WITH ORDINALITY AS requested (space, id, position)
    JOIN versions v ON v.space = requested.space AND v.id = requested.id
    JOIN withheld_versions w ON w.space = v.space AND w.version = v.no";

pub(super) async fn fetch(
    connection: &mut PgConnection,
    lookup: &Lookup<'_>,
) -> Result<StoredState, sqlx::Error> {
    let collections: Vec<_> = lookup.collections.iter().copied().collect();
    let accounts: Vec<_> = lookup.accounts.iter().collect();
    let notes: Vec<_> = lookup.notes.iter().collect();
    let versions: Vec<_> = lookup.versions.iter().collect();
    let released: Vec<_> = lookup.released.iter().collect();
    let mut stored = StoredState::default();
    if collections.is_empty() && versions.is_empty() && released.is_empty() {
        return Ok(stored);
    }
    let rows = sqlx::query(LOOKUP)
        .bind(column(&collections, |(space, _)| *space))
        .bind(column(&collections, |(_, name)| escape(name)))
        .bind(column(&accounts, |((space, _), _)| *space))
        .bind(column(&accounts, |(_, did)| did.as_str()))
        .bind(column(&notes, |(space, _)| *space))
        .bind(column(&notes, |(_, hash)| hash.as_slice()))
        .bind(column(&versions, |(space, _)| *space))
        .bind(column(&versions, |(_, id)| id.digest().as_slice()))
        .bind(column(&released, |(space, _)| *space))
        .bind(column(&released, |(_, id)| id.digest().as_slice()))
        .fetch_all(connection)
        .await?;
    for row in &rows {
        match row.try_get(0)? {
            COLLECTION => {
                let (space, _) = requested_key(&collections, row)?;
                stored.add_collection(*space, row)?;
            }
            ACCOUNT => {
                let (account, _) = requested_key(&accounts, row)?;
                stored.accounts.insert(**account, number(row)?);
            }
            NOTE => {
                stored
                    .notes
                    .insert(**requested_key(&notes, row)?, number(row)?);
            }
            VERSION => {
                let body: Option<i64> = row.try_get(3)?;
                let (space, id) = **requested_key(&versions, row)?;
                let collection = stored.add_collection(space, row)?;
                let timestamp: Option<i64> = row.try_get(4)?;
                let item = timestamp.map(|timestamp| item(timestamp, id.digest()));
                let item = item.transpose().map_err(decode_error)?;
                let state = VersionState {
                    no: row.try_get(2)?,
                    key: row.try_get(5)?,
                    deleted: row.try_get(6)?,
                    body: body.map(i64::unsigned_abs),
                    location: item.map(|item| (collection, item)),
                };
                stored.versions.insert((space, id), state);
            }
            RELEASED => {
                let version = **requested_key(&released, row)?;
                stored.released.insert(version, row.try_get(2)?);
            }
            _ => {
                return Err(decode_error(corrupt(
                    "a query returned an unknown row kind",
                )));
            }
        }
    }
    Ok(stored)
}

fn requested_key<'list, T>(list: &'list [T], row: &PgRow) -> Result<&'list T, sqlx::Error> {
    let position: i64 = row.try_get(1)?;
    let position = usize::try_from(position - 1).ok();
    let found = position.and_then(|position| list.get(position));
    found.ok_or_else(|| decode_error(corrupt("a query returned a row that was not requested")))
}

fn number(row: &PgRow) -> Result<i32, sqlx::Error> {
    let number: i64 = row.try_get(2)?;
    i32::try_from(number).map_err(|error| sqlx::Error::Decode(Box::new(error)))
}

/// Wraps a decoding failure as a driver error.
pub(super) fn decode_error(error: StoreError) -> sqlx::Error {
    sqlx::Error::Decode(Box::new(error))
}
