//! What is stored of all that a group of batches names, in one round trip.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use engine::rows::{Batch, VersionFiles};
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::hash::sha256;
use minca_sync::item::Item;
use minca_sync::shallow::Sums;
use sqlx::postgres::PgRow;
use sqlx::{PgConnection, Row};

use crate::StoreError;
use crate::codec::{item, sums};
use crate::failure::corrupt;
use crate::files::TouchedFile;
use crate::postgres::collection_name::{escape, unescape};

/// A note's SHA-256, by which it is stored once.
pub(super) type NoteHash = [u8; 32];

/// What batches name, each with its space's number.
#[derive(Default)]
pub(super) struct Asked<'a> {
    collections: BTreeSet<(i64, &'a str)>,
    accounts: BTreeMap<(i64, Did), String>,
    notes: BTreeSet<(i64, NoteHash)>,
    versions: BTreeSet<(i64, ContentId)>,
    /// Versions whose files are withheld no more.
    released: BTreeSet<(i64, ContentId)>,
}

/// What is there of it; what isn't is absent.
#[derive(Default)]
pub(super) struct Known {
    pub(super) collections: HashMap<(i64, String), (i32, Sums)>,
    pub(super) accounts: HashMap<(i64, Did), i32>,
    pub(super) notes: HashMap<(i64, NoteHash), i32>,
    pub(super) versions: HashMap<(i64, ContentId), KnownVersion>,
    /// Of the versions whose files are withheld no more, those that were until now, by number.
    pub(super) released: HashMap<(i64, ContentId), i64>,
    /// Files that come to have more or fewer names, by space.
    pub(super) files: HashMap<i64, Vec<TouchedFile>>,
}

impl Known {
    /// Adds the collection in a row of [`LOOK`], and returns its name.
    fn add_collection(&mut self, space: i64, row: &PgRow) -> Result<String, sqlx::Error> {
        let name = unescape(row.try_get(7)?);
        let sums = sums(row.try_get(9)?, row.try_get(10)?, row.try_get(11)?).map_err(decoding)?;
        self.collections
            .insert((space, name.clone()), (row.try_get(8)?, sums));
        Ok(name)
    }

    /// The versions of a batch that name files to be kept from now on, with these.
    pub(super) fn naming<'batch>(
        &self,
        space: i64,
        batch: &'batch Batch,
    ) -> impl Iterator<Item = &'batch VersionFiles> {
        let released = batch.released.iter();
        let released =
            released.filter(move |named| self.released.contains_key(&(space, named.version)));
        batch.files.iter().chain(released)
    }
}

/// A version that is held.
#[derive(Clone, Debug)]
pub(super) struct KnownVersion {
    pub(super) no: i64,
    pub(super) key: String,
    pub(super) deleted: bool,
    /// Bytes of its body, if it has one.
    pub(super) body: Option<u64>,
    /// Its collection and item, unless it is always shallow.
    pub(super) location: Option<(String, Item)>,
}

impl<'a> Asked<'a> {
    /// Adds what a batch names, but for the versions it keeps: of these none is held, or the
    /// table's own constraint refuses it.
    pub(super) fn add(&mut self, space: i64, batch: &'a Batch) {
        let kept: HashSet<ContentId> = batch.keep.iter().map(|row| row.id).collect();
        for row in &batch.keep {
            self.collections.insert((space, &row.collection));
            self.accounts
                .entry((space, row.root))
                .or_insert_with(|| row.root.to_string());
            if let Some(note) = &row.proof {
                self.notes.insert((space, sha256(note)));
            }
        }
        for (id, _) in &batch.fill {
            self.versions.insert((space, *id));
        }
        for id in &batch.drop_bodies {
            self.versions.insert((space, *id));
        }
        for record in &batch.records {
            let heads = [Some(record.current), record.first].into_iter().flatten();
            let heads = heads.filter(|id| !kept.contains(id));
            self.versions.extend(heads.map(|id| (space, id)));
        }
        let released = batch.released.iter().map(|named| (space, named.version));
        self.released.extend(released);
    }
}

// What a row of `LOOK` is.
const COLLECTION: i32 = 0;
const ACCOUNT: i32 = 1;
const NOTE: i32 = 2;
const VERSION: i32 = 3;
const RELEASED: i32 = 4;

/// Each row names what it is of by its place in the list that was asked, counted from 1.
const LOOK: &str = "SELECT 0, asked.place, NULL::bigint, NULL::bigint, NULL::bigint, NULL::text, NULL::boolean,
        c.name, c.collection, c.items, c.sum, c.shallow
    FROM unnest($1::bigint[], $2::text[]) WITH ORDINALITY AS asked (space, name, place)
    JOIN collections c ON c.space = asked.space AND sha256(c.name::bytea) = sha256(asked.name::bytea)
    UNION ALL
    SELECT 1, asked.place, a.account, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL
    FROM unnest($3::bigint[], $4::text[]) WITH ORDINALITY AS asked (space, did, place)
    JOIN accounts a ON a.space = asked.space AND a.did = asked.did
    UNION ALL
    SELECT 2, asked.place, n.note, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL
    FROM unnest($5::bigint[], $6::bytea[]) WITH ORDINALITY AS asked (space, sha256, place)
    JOIN notes n ON n.space = asked.space AND n.sha256 = asked.sha256
    UNION ALL
    SELECT 3, asked.place, v.no, octet_length(v.body), CASE WHEN NOT v.always_shallow THEN v.timestamp END,
        v.key, v.deleted, c.name, c.collection, c.items, c.sum, c.shallow
    FROM unnest($7::bigint[], $8::bytea[]) WITH ORDINALITY AS asked (space, id, place)
    JOIN versions v ON v.space = asked.space AND v.id = asked.id
    JOIN collections c ON c.space = v.space AND c.collection = v.collection
    UNION ALL
    SELECT 4, asked.place, v.no, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL
    FROM unnest($9::bigint[], $10::bytea[]) WITH ORDINALITY AS asked (space, id, place)
    JOIN versions v ON v.space = asked.space AND v.id = asked.id
    JOIN withheld w ON w.space = v.space AND w.version = v.no";

/// Reads what is there of what was asked.
pub(super) async fn look(
    connection: &mut PgConnection,
    asked: &Asked<'_>,
) -> Result<Known, sqlx::Error> {
    let collections: Vec<_> = asked.collections.iter().copied().collect();
    let accounts: Vec<_> = asked.accounts.iter().collect();
    let notes: Vec<_> = asked.notes.iter().collect();
    let versions: Vec<_> = asked.versions.iter().collect();
    let released: Vec<_> = asked.released.iter().collect();
    let mut known = Known::default();
    if collections.is_empty() && versions.is_empty() && released.is_empty() {
        return Ok(known);
    }
    let rows = sqlx::query(LOOK)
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
                let (space, _) = asked_at(&collections, row)?;
                known.add_collection(*space, row)?;
            }
            ACCOUNT => {
                let (account, _) = asked_at(&accounts, row)?;
                known.accounts.insert(**account, number(row)?);
            }
            NOTE => {
                known.notes.insert(**asked_at(&notes, row)?, number(row)?);
            }
            VERSION => {
                let body: Option<i64> = row.try_get(3)?;
                let (space, id) = **asked_at(&versions, row)?;
                let collection = known.add_collection(space, row)?;
                let timestamp: Option<i64> = row.try_get(4)?;
                let item = timestamp.map(|timestamp| item(timestamp, id.digest()));
                let item = item.transpose().map_err(decoding)?;
                let version = KnownVersion {
                    no: row.try_get(2)?,
                    key: row.try_get(5)?,
                    deleted: row.try_get(6)?,
                    body: body.map(i64::unsigned_abs),
                    location: item.map(|item| (collection, item)),
                };
                known.versions.insert((space, id), version);
            }
            RELEASED => {
                let version = **asked_at(&released, row)?;
                known.released.insert(version, row.try_get(2)?);
            }
            _ => return Err(decoding(corrupt("a query returned an unknown row kind"))),
        }
    }
    Ok(known)
}

/// One column of rows, as a statement takes it.
pub(in crate::postgres) fn column<'rows, R, T>(
    rows: &'rows [R],
    of: impl Fn(&'rows R) -> T,
) -> Vec<T> {
    rows.iter().map(of).collect()
}

fn asked_at<'list, T>(list: &'list [T], row: &PgRow) -> Result<&'list T, sqlx::Error> {
    let place: i64 = row.try_get(1)?;
    let place = usize::try_from(place - 1).ok();
    let found = place.and_then(|place| list.get(place));
    found.ok_or_else(|| decoding(corrupt("a query returned a row that was not requested")))
}

fn number(row: &PgRow) -> Result<i32, sqlx::Error> {
    let number: i64 = row.try_get(2)?;
    i32::try_from(number).map_err(|error| sqlx::Error::Decode(Box::new(error)))
}

/// A stored value that is none of ours, among the driver's errors.
pub(super) fn decoding(error: StoreError) -> sqlx::Error {
    sqlx::Error::Decode(Box::new(error))
}
