//! Caches which version readers see at each key, so that reading a page of records judges none.

use std::collections::HashMap;
use std::ops::Range;

use clock::UnixTime;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::{MAX_MESSAGE_DEPTH, Value, from_slice};
use rusqlite::{Result, Row, params};

use crate::storage::database::SpaceDatabase;
use crate::storage::database::sql::{checked_column, id_column, malformed};

/// The order of a collection's records. Records with equal times are ordered by key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Order {
    /// By key. Generated keys do not follow the order of writing.
    #[default]
    Key,
    /// By the time of the first version. An edit does not move a record.
    Created,
    /// By the time of the current version.
    Updated,
}

/// A run of consecutive records in a collection.
#[derive(Clone, Copy, Debug)]
pub struct RecordRange<'a> {
    /// The order of the records.
    pub order: Order,
    /// Whether that order is reversed.
    pub is_descending: bool,
    /// The time and key that the run follows. [`Order::Key`] ignores the time.
    pub after: Option<(UnixTime, &'a str)>,
    /// The maximum number of records.
    pub limit: usize,
}

/// The fields of a [`Record`](crate::Record) that need no decryption.
pub(crate) struct RecordSummary {
    pub(crate) id: ContentId,
    pub(crate) key: String,
    pub(crate) seq: u64,
    pub(crate) author: Did,
    pub(crate) creator: Did,
    pub(crate) created_at: UnixTime,
    pub(crate) updated_at: UnixTime,
    pub(crate) is_unchecked: bool,
    /// Whether the version lists links or files outside its body.
    pub(crate) has_lists: bool,
}

/// The visible records of one space.
#[derive(Clone, Copy)]
pub(crate) struct RecordIndex<'a> {
    database: &'a SpaceDatabase,
}

impl<'a> RecordIndex<'a> {
    pub(super) fn new(database: &'a SpaceDatabase) -> RecordIndex<'a> {
        RecordIndex { database }
    }

    pub(crate) fn put(self, record: &RecordSummary) {
        self.database.update_cache(
            "INSERT OR REPLACE INTO records
                 SELECT space, key, collection, version, ?3, ?4, ?5, ?6, ?7, ?8
                 FROM versions WHERE space = ?1 AND id = ?2",
            params![
                record.id.to_string(),
                record.author.to_string(),
                record.creator.to_string(),
                record.created_at.milliseconds(),
                record.updated_at.milliseconds(),
                record.is_unchecked,
                record.has_lists,
            ],
        );
    }

    /// Returns whether [`put`](RecordIndex::put) would change nothing.
    pub(crate) fn contains(self, record: &RecordSummary) -> bool {
        let query = "SELECT 1 FROM records r CROSS JOIN versions v USING (version)
                     WHERE r.space = ?1 AND r.key = ?2 AND v.id = ?3 AND r.is_unchecked = ?4 AND r.created_at = ?5";
        self.database.exists(
            query,
            params![
                record.key,
                record.id.to_string(),
                record.is_unchecked,
                record.created_at.milliseconds()
            ],
        )
    }

    pub(crate) fn remove(self, key: &str) {
        let statement = "DELETE FROM records WHERE space = ?1 AND key = ?2";
        self.database.update_cache(statement, params![key]);
    }

    /// Returns the records in `range`, each with its stored body unless it is a stub.
    pub(crate) fn range(
        self,
        collection: &str,
        range: RecordRange<'_>,
    ) -> Vec<(RecordSummary, Option<Value>)> {
        let time = range
            .after
            .map(|(time, _)| i64::try_from(time.milliseconds()).unwrap_or(i64::MAX));
        let key = range.after.map(|(_, key)| key);
        let limit = i64::try_from(range.limit).unwrap_or(i64::MAX);
        let mut accounts = HashMap::new();
        self.database.all(
            &range_query(range),
            params![collection, time, key, limit],
            |row| parse_row(row, &mut accounts),
        )
    }
}

fn range_query(range: RecordRange<'_>) -> String {
    let (direction, follows) = if range.is_descending {
        ("DESC", ">")
    } else {
        ("ASC", "<")
    };
    let column = match range.order {
        Order::Key => "key",
        Order::Created => "created_at",
        Order::Updated => "updated_at",
    };
    let start = match (range.after, range.order) {
        (None, _) => String::new(),
        (Some(_), Order::Key) => format!("AND ?4 {follows} r.key"),
        (Some(_), _) => format!("AND (?3, ?4) {follows} (r.{column}, r.key)"),
    };
    let ties = match range.order {
        Order::Key => String::new(),
        _ => format!(", r.key {direction}"),
    };
    format!(
        "SELECT v.id, r.key, -v.rank, r.author, r.creator, r.created_at, r.updated_at, r.is_unchecked, r.has_lists,
                v.json, v.checksum, v.body_start, v.body_start + v.body_length
         FROM records r INDEXED BY records_by_{column} CROSS JOIN versions v USING (version)
         WHERE r.collection = (SELECT collection FROM collections WHERE space = ?1 AND name = ?2) {start}
         ORDER BY r.{column} {direction} {ties} LIMIT ?5"
    )
}

fn parse_row(
    row: &Row<'_>,
    accounts: &mut HashMap<String, Did>,
) -> Result<(RecordSummary, Option<Value>)> {
    let mut account = |index| -> Result<Did> {
        let text = row.get_ref(index)?.as_str()?;
        if let Some(did) = accounts.get(text) {
            return Ok(*did);
        }
        let did = Did::parse_trusted(text).map_err(|_| malformed())?;
        accounts.insert(text.to_owned(), did);
        Ok(did)
    };
    let summary = RecordSummary {
        id: id_column(row, 0)?,
        key: row.get(1)?,
        seq: row.get(2)?,
        author: account(3)?,
        creator: account(4)?,
        created_at: UnixTime::from_milliseconds(row.get(5)?),
        updated_at: UnixTime::from_milliseconds(row.get(6)?),
        is_unchecked: row.get(7)?,
        has_lists: row.get(8)?,
    };
    let range: Range<usize> = row.get(11)?..row.get(12)?;
    let body = match checked_column(row, 9)?.get(range).ok_or_else(malformed)? {
        [] => None,
        json => Some(from_slice(json, MAX_MESSAGE_DEPTH).map_err(|_| malformed())?),
    };
    Ok((summary, body))
}
