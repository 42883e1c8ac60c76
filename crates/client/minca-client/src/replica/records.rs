//! Record queries on a [`Replica`]. Each record resolves to its latest version that stands.

use clock::UnixTime;
use minca_access::history::Verdict;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::files::file_refs;
use minca_record::json::Value;
use minca_record::time::parse_date_time;
use minca_record::version::Version;

use super::{Replica, validation};
use crate::space::OpenedBody;
use crate::storage::files::SealedFile;
use crate::sync::gatekeeper::author_account;

/// A record with its decrypted body.
#[derive(Clone, Debug, PartialEq)]
pub struct Record {
    /// The current version.
    pub id: ContentId,
    /// The record key.
    pub key: String,
    /// The collection.
    pub collection: String,
    /// The version's sequence number, 0 for the first.
    pub seq: u64,
    /// The account that signed the current version, on any of its devices. After an edit this is the editor, who
    /// need not be the creator. [`Replica::profiles`] has the display names.
    pub author: Did,
    /// The account that signed the record's first version.
    pub creator: Did,
    /// When the first version was written, by its author's clock. A malformed time counts as the start of 1970.
    pub created_at: UnixTime,
    /// Like `created_at`, for the current version.
    pub updated_at: UnixTime,
    /// The content.
    pub body: OpenedBody,
    /// The links to other records, as JSON objects (02 §5.1).
    pub links: Vec<Value>,
    /// The attached files whose keys are in the body.
    pub files: Vec<SealedFile>,
    /// Whether the version was written under a contract, which this library cannot evaluate, or under
    /// a definition that this device cannot read. Other apps may not count such a record (02 §6.1).
    pub is_unchecked: bool,
}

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

impl Replica {
    /// Returns some of a collection's [`records`](Replica::records).
    pub fn records_in(&self, collection: &str, range: RecordRange<'_>) -> Vec<Record> {
        let rank = |time: UnixTime, key: &str| {
            ((range.order != Order::Key).then_some(time), key.to_owned())
        };
        let rank_of = |record: &Record| match range.order {
            Order::Updated => rank(record.updated_at, &record.key),
            _ => rank(record.created_at, &record.key),
        };
        let mut records = self.records(Some(collection));
        records.sort_by_cached_key(rank_of);
        let mut wanted = std::cmp::Ordering::Greater;
        if range.is_descending {
            records.reverse();
            wanted = wanted.reverse();
        }
        if let Some((time, key)) = range.after {
            records.retain(|record| rank_of(record).cmp(&rank(time, key)) == wanted);
        }
        records.truncate(range.limit);
        records
    }

    /// Returns the records of one collection or of all, ordered by key. Each is the latest version
    /// that stands (03 §5). Deleted records are omitted. Generated keys do not follow the order of
    /// writing; sort by [`Record::created_at`] for that.
    pub fn records(&self, collection: Option<&str>) -> Vec<Record> {
        self.store
            .current_versions()
            .filter(|version| collection.is_none_or(|name| name == version.collection()))
            .filter_map(|current| self.resolve_record(current))
            .collect()
    }

    /// Returns the record at `key`, resolved as in [`records`](Replica::records).
    pub fn record(&self, key: &str) -> Option<Record> {
        self.resolve_record(self.store.current(key)?)
    }

    fn resolve_record(&self, current: &Version) -> Option<Record> {
        let version = visible_version(self, current.collection(), current.key())?;
        if version.deleted() {
            return None;
        }
        self.to_record(version)
    }

    /// Decrypts any stored version, whether or not it is current or stands.
    pub(crate) fn to_record(&self, version: &Version) -> Option<Record> {
        let first = version.genesis().and_then(|id| self.store.get(&id));
        let first = first.map_or(version, |first| first);
        let (body, links) = self.space().open_with_links(version);
        let find_files = |body| SealedFile::find_in_body(body, &file_refs(version));
        Some(Record {
            id: version.id(),
            key: version.key().to_owned(),
            collection: version.collection().to_owned(),
            seq: version.seq(),
            author: author_account(version)?,
            creator: author_account(first)?,
            created_at: written_at(first),
            updated_at: written_at(version),
            links: links
                .as_ref()
                .and_then(Value::as_array)
                .unwrap_or_default()
                .to_vec(),
            files: body.as_value().map(find_files).unwrap_or_default(),
            body,
            is_unchecked: validation::is_unchecked(self, version),
        })
    }

    pub(super) fn stands(&self, version: &Version) -> bool {
        self.gatekeeper().verdict(version, &self.store) == Verdict::Stands
    }

    /// Returns the latest version at `key` in `collection` that satisfies `filter` (02 §4.3).
    pub(super) fn latest_version(
        &self,
        collection: &str,
        key: &str,
        filter: impl Fn(&Version) -> bool,
    ) -> Option<&Version> {
        let mut versions = self.store.versions_at(key).map(|version| &**version);
        versions.find(|version| version.collection() == collection && filter(version))
    }
}

/// Returns the version that readers see at `key` in `collection`. It may be a delete or a stub.
pub(super) fn visible_version<'a>(
    replica: &'a Replica,
    collection: &str,
    key: &str,
) -> Option<&'a Version> {
    let latest = |skip_stubs: bool| {
        replica.latest_version(collection, key, |version| {
            !(skip_stubs && version.is_stub()) && replica.stands(version)
        })
    };
    // A current stub has a successor that is missing or was refused. Show the last known body.
    latest(replica.store.current(key)?.is_stub()).or_else(|| latest(false))
}

fn written_at(version: &Version) -> UnixTime {
    let milliseconds = version.created_at().as_str().and_then(parse_date_time);
    UnixTime::from_milliseconds(
        milliseconds
            .and_then(|time| u64::try_from(time).ok())
            .unwrap_or(0),
    )
}
