//! Assigns per-space numbers to collections, accounts and notes when a version first uses them.

use std::collections::{BTreeMap, HashMap};
use std::hash::Hash;

use engine::rows::VersionRow;
use minca_record::did::Did;
use minca_record::hash::sha256;
use minca_sync::shallow::Sums;
use sqlx::SqliteConnection;

use super::WriteError;
use super::rows::write_rows;
use crate::codec::{self, sum_columns};
use crate::error::{StoreResult, corrupt};
use crate::sql::commit::runs::ItemSums;
use crate::sqlite::json::{blobs_json, texts_json};

/// A note's SHA-256, by which notes are deduplicated.
pub(super) type NoteHash = [u8; 32];

/// Looks up a number that must have been assigned.
pub(super) fn number<Q, K>(numbers: &HashMap<K, i64>, name: &Q) -> StoreResult<i64>
where
    Q: Hash + Eq + ?Sized,
    K: std::borrow::Borrow<Q> + Hash + Eq,
{
    let number = numbers.get(name).copied();
    number.ok_or_else(|| corrupt("a name has no assigned number"))
}

/// Name, number, `items`, `sum` and `shallow`.
type CollectionColumns = (String, i64, i64, Vec<u8>, Vec<u8>);

/// Applies changes to the collections' sums, and returns the collections' numbers.
pub(super) async fn add_to_collections(
    connection: &mut SqliteConnection,
    space: i64,
    items: &BTreeMap<&str, ItemSums>,
) -> Result<HashMap<String, i64>, WriteError> {
    let stored: Vec<CollectionColumns> = sqlx::query_as(
        "SELECT c.name, c.collection, c.items, c.sum, c.shallow
         FROM json_each(?2) AS requested
         CROSS JOIN collections c ON c.space = ?1 AND c.name = requested.value",
    )
    .bind(space)
    .bind(texts_json(items.keys()))
    .fetch_all(&mut *connection)
    .await?;
    let mut sums: HashMap<&str, (i64, Sums)> = HashMap::new();
    for (name, collection, items, value, shallow) in &stored {
        sums.insert(name, (*collection, codec::sums(*items, value, shallow)?));
    }
    let mut last = 0;
    if sums.len() < items.len() {
        last = sqlx::query_scalar(
            "SELECT coalesce(max(collection), 0) FROM collections WHERE space = ?1",
        )
        .bind(space)
        .fetch_one(&mut *connection)
        .await?;
    }

    let mut rows = Vec::with_capacity(items.len());
    for (name, items) in items {
        let (collection, mut sum) = sums.get(name).copied().unwrap_or_else(|| {
            last += 1;
            (last, Sums::default())
        });
        items.values().for_each(|change| sum.merge(change));
        rows.push((*name, collection, sum));
    }
    write_rows(
        connection,
        "INSERT INTO collections (space, collection, name, items, sum, shallow) ",
        &rows,
        |columns, (name, collection, sums)| {
            let (items, sum, shallow) = sum_columns(sums);
            columns
                .push_bind(space)
                .push_bind(*collection)
                .push_bind((*name).to_owned())
                .push_bind(items)
                .push_bind(sum)
                .push_bind(shallow);
        },
        " ON CONFLICT (space, collection)
          DO UPDATE SET items = excluded.items, sum = excluded.sum, shallow = excluded.shallow",
    )
    .await?;
    let numbers = rows
        .iter()
        .map(|(name, collection, _)| ((*name).to_owned(), *collection));
    Ok(numbers.collect())
}

/// The numbers of the versions' accounts.
pub(super) async fn accounts(
    connection: &mut SqliteConnection,
    space: i64,
    versions: &[VersionRow],
) -> Result<HashMap<Did, i64>, WriteError> {
    let mut missing: BTreeMap<String, Did> = BTreeMap::new();
    let mut roots: Vec<Did> = versions.iter().map(|row| row.root).collect();
    roots.sort_unstable();
    roots.dedup();
    for root in roots {
        missing.insert(root.to_string(), root);
    }
    let stored: Vec<(String, i64)> = sqlx::query_as(
        "SELECT a.did, a.account
         FROM json_each(?2) AS requested
         CROSS JOIN accounts a ON a.space = ?1 AND a.did = requested.value",
    )
    .bind(space)
    .bind(texts_json(missing.keys()))
    .fetch_all(&mut *connection)
    .await?;
    let mut numbers = HashMap::new();
    for (did, account) in stored {
        if let Some(root) = missing.remove(&did) {
            numbers.insert(root, account);
        }
    }
    for (did, root) in missing {
        let account = sqlx::query_scalar(
            "INSERT INTO accounts (space, account, did)
             SELECT ?1, coalesce(max(account), 0) + 1, ?2 FROM accounts WHERE space = ?1
             RETURNING account",
        )
        .bind(space)
        .bind(did)
        .fetch_one(&mut *connection)
        .await?;
        numbers.insert(root, account);
    }
    Ok(numbers)
}

/// The numbers of the versions' notes.
pub(super) async fn notes(
    connection: &mut SqliteConnection,
    space: i64,
    versions: &[VersionRow],
) -> Result<HashMap<NoteHash, i64>, WriteError> {
    let mut missing: BTreeMap<NoteHash, &[u8]> = BTreeMap::new();
    for note in versions.iter().filter_map(|row| row.proof.as_deref()) {
        missing.insert(sha256(note), note);
    }
    if missing.is_empty() {
        return Ok(HashMap::new());
    }
    let stored: Vec<(Vec<u8>, i64)> = sqlx::query_as(
        "SELECT n.sha256, n.note
         FROM json_each(?2) AS requested
         CROSS JOIN notes n ON n.space = ?1 AND n.sha256 = unhex(requested.value)",
    )
    .bind(space)
    .bind(blobs_json(missing.keys()))
    .fetch_all(&mut *connection)
    .await?;
    let mut numbers = HashMap::new();
    for (hash, note) in stored {
        if let Ok(hash) = NoteHash::try_from(hash) {
            missing.remove(&hash);
            numbers.insert(hash, note);
        }
    }
    for (hash, bytes) in missing {
        let note = sqlx::query_scalar(
            "INSERT INTO notes (space, note, sha256, bytes)
             SELECT ?1, coalesce(max(note), 0) + 1, ?2, ?3 FROM notes WHERE space = ?1
             RETURNING note",
        )
        .bind(space)
        .bind(hash.as_slice())
        .bind(bytes)
        .fetch_one(&mut *connection)
        .await?;
        numbers.insert(hash, note);
    }
    Ok(numbers)
}
