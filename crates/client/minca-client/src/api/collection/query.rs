//! [`Query`], which reads a collection in pages.

use std::fmt;
use std::str::FromStr;

use clock::UnixTime;
use minca_record::record_key::is_record_key;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::Collection;
use super::item::Item;
use crate::replica::{Order, Record, RecordRange};
use crate::reports::{ClientError, Result, Unfit};

/// The most records that are read while the space is locked.
const BATCH_SIZE: usize = 256;

type Filter<'a, T> = Box<dyn FnMut(&Item<T>) -> bool + Send + 'a>;

/// A selection of records, from [`Collection::query`]. By default it has all records, in ascending
/// key order.
///
/// A query is not a snapshot. In [`Order::Updated`], a record that is edited meanwhile moves, so it
/// can be missed or appear twice. [`Collection::changes`] reports such a record.
#[must_use = "a query does nothing until `fetch`"]
pub struct Query<'a, T> {
    collection: &'a Collection<T>,
    order: Order,
    is_descending: bool,
    after: Option<Cursor>,
    limit: usize,
    filters: Vec<Filter<'a, T>>,
}

/// The result of a [`Query`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Page<T> {
    /// The selected records, in order.
    pub items: Vec<Item<T>>,
    /// The records in the page's range that cannot be read as `T`. Filters and the limit do not
    /// apply to them.
    pub unfit: Vec<Unfit>,
    /// The argument of [`Query::after`] for the next page, or `None` at the end. The last page may
    /// have no items.
    pub next: Option<Cursor>,
}

impl<T: DeserializeOwned> Collection<T> {
    /// Starts a query.
    pub fn query(&self) -> Query<'_, T> {
        Query {
            collection: self,
            order: Order::Key,
            is_descending: false,
            after: None,
            limit: usize::MAX,
            filters: Vec::new(),
        }
    }
}

impl<'a, T: DeserializeOwned> Query<'a, T> {
    /// Sets the order.
    pub fn order_by(mut self, order: Order) -> Self {
        self.order = order;
        self
    }

    /// Starts with the highest key or the latest time.
    pub fn descending(mut self) -> Self {
        self.is_descending = true;
        self
    }

    /// Continues after an earlier page of the same order. `None` starts at the beginning.
    pub fn after(mut self, cursor: impl Into<Option<Cursor>>) -> Self {
        self.after = cursor.into();
        self
    }

    /// Sets the maximum number of items.
    pub fn limit(mut self, limit: usize) -> Self {
        self.limit = limit;
        self
    }

    /// Adds a condition. The query then decrypts records until the page is full, which may scan the
    /// collection. The space is not locked while `keep` runs, so `keep` may read other records.
    pub fn filter(mut self, keep: impl FnMut(&Item<T>) -> bool + Send + 'a) -> Self {
        self.filters.push(Box::new(keep));
        self
    }

    /// Reads the page from this device.
    ///
    /// # Errors
    /// [`ClientError::InvalidCursor`] if the cursor belongs to another order, or a local failure.
    pub fn fetch(mut self) -> Result<Page<T>> {
        if self
            .after
            .as_ref()
            .is_some_and(|cursor| cursor.order != self.order)
        {
            return Err(ClientError::InvalidCursor);
        }
        let mut page = Page {
            items: Vec::new(),
            unfit: Vec::new(),
            next: None,
        };
        // One more record shows whether another page follows.
        let mut batch_size = self.limit.saturating_add(1).min(BATCH_SIZE);
        loop {
            let records = self.read_batch(batch_size)?;
            let is_last = records.len() < batch_size;
            for record in records {
                if page.items.len() == self.limit {
                    page.next = self.after;
                    return Ok(page);
                }
                self.after = Some(Cursor::at(&record, self.order));
                match Item::try_from(record) {
                    Ok(item) if self.filters.iter_mut().all(|keep| keep(&item)) => {
                        page.items.push(item)
                    }
                    Ok(_) => {}
                    Err(unfit) => page.unfit.push(unfit),
                }
            }
            if is_last {
                return Ok(page);
            }
            batch_size = (batch_size * 2).min(BATCH_SIZE);
        }
    }

    fn read_batch(&self, limit: usize) -> Result<Vec<Record>> {
        let range = RecordRange {
            order: self.order,
            is_descending: self.is_descending,
            after: self
                .after
                .as_ref()
                .map(|cursor| (cursor.time, cursor.key.as_str())),
            limit,
        };
        let name = &self.collection.name;
        self.collection
            .space
            .inspect(|replica| replica.records_in(name, range))
    }
}

impl<T> fmt::Debug for Query<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Query")
            .field("order", &self.order)
            .field("limit", &self.limit)
            .finish_non_exhaustive()
    }
}

/// A position in a collection. It stays valid after a restart, and after its record is deleted.
///
/// `Display`, `FromStr` and serde convert it to and from an opaque string.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Cursor {
    order: Order,
    time: UnixTime,
    key: String,
}

impl Cursor {
    fn at(record: &Record, order: Order) -> Cursor {
        let time = match order {
            Order::Key | Order::Created => record.created_at,
            Order::Updated => record.updated_at,
        };
        Cursor {
            order,
            time,
            key: record.key.clone(),
        }
    }

    fn parse(text: &str) -> Option<Cursor> {
        let (order, position) = text.split_once('.')?;
        let (time, key) = position.split_once('.')?;
        let order = match order {
            "k" => Order::Key,
            "c" => Order::Created,
            "u" => Order::Updated,
            _ => return None,
        };
        let time = UnixTime::from_milliseconds(time.parse().ok()?);
        is_record_key(key).then(|| Cursor {
            order,
            time,
            key: key.to_owned(),
        })
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let order = match self.order {
            Order::Key => "k",
            Order::Created => "c",
            Order::Updated => "u",
        };
        write!(f, "{order}.{}.{}", self.time.milliseconds(), self.key)
    }
}

impl FromStr for Cursor {
    type Err = ClientError;

    fn from_str(text: &str) -> Result<Cursor> {
        Cursor::parse(text).ok_or(ClientError::InvalidCursor)
    }
}

impl TryFrom<String> for Cursor {
    type Error = ClientError;

    fn try_from(text: String) -> Result<Cursor> {
        text.parse()
    }
}

impl From<Cursor> for String {
    fn from(cursor: Cursor) -> String {
        cursor.to_string()
    }
}
