//! Record queries on a [`Replica`]. Each record resolves to its latest version that stands.

use std::sync::Arc;

use clock::UnixTime;
use minca_access::history::Verdict;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::files::{FileRef, file_refs};
use minca_record::json::Value;
use minca_record::version::Version;
use minca_sync::message::is_system;

use super::edit::elements;
use super::{Replica, validation};
use crate::model::space::OpenedBody;
use crate::replica::protocol::gatekeeper::author_account;
use crate::replica::protocol::lost_edits::written_at;
use crate::storage::files::SealedFile;
use crate::storage::local_store::record_index::RecordSummary;
pub use crate::storage::local_store::record_index::{Order, RecordRange};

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
    /// The account that signed the current version, on any of its devices. After an edit this is
    /// the editor, who need not be the creator. [`Replica::profiles`] has the display names.
    pub author: Did,
    /// The account that signed the record's first version.
    pub creator: Did,
    /// When the first version was written, by its author's clock. A malformed time counts as the
    /// start of 1970.
    pub created_at: UnixTime,
    /// Like `created_at`, for the current version.
    pub updated_at: UnixTime,
    /// The content.
    pub body: OpenedBody,
    /// The links to other records, as JSON objects (02 §5.1).
    pub links: Vec<Value>,
    /// The attached files whose keys are in the body.
    pub files: Vec<SealedFile>,
    /// Whether the version was written under a contract, which this library cannot evaluate, or
    /// under a definition that this device cannot read. Other apps may not count such a record
    /// (02 §6.1).
    pub is_unchecked: bool,
}

/// The number of records that one query loads, so that other spaces can use the database meanwhile.
const RECORDS_PER_QUERY: usize = 500;

impl Record {
    fn new(
        summary: RecordSummary,
        collection: &str,
        (body, links): (OpenedBody, Option<Value>),
        files: &[FileRef],
    ) -> Record {
        let files = match body.as_value() {
            Some(body) if !files.is_empty() => SealedFile::find_in_body(body, files),
            _ => Vec::new(),
        };
        Record {
            id: summary.id,
            key: summary.key,
            collection: collection.to_owned(),
            seq: summary.seq,
            author: summary.author,
            creator: summary.creator,
            created_at: summary.created_at,
            updated_at: summary.updated_at,
            body,
            links: elements(links.as_ref()).to_vec(),
            files,
            is_unchecked: summary.is_unchecked,
        }
    }
}

impl Replica {
    /// Returns some of the [`records`](Replica::records) of an app's collection. The cost does not
    /// depend on the number of other records, except that the first read after a reduction of access
    /// or a new key judges them all.
    pub fn records_in(&self, collection: &str, range: RecordRange<'_>) -> Vec<Record> {
        self.update_record_index();
        let mut records: Vec<Record> = Vec::new();
        while records.len() < range.limit {
            let last = records.last().map(|last| match range.order {
                Order::Updated => (last.updated_at, last.key.as_str()),
                Order::Key | Order::Created => (last.created_at, last.key.as_str()),
            });
            let limit = RECORDS_PER_QUERY.min(range.limit - records.len());
            let part = RecordRange {
                after: last.or(range.after),
                limit,
                ..range
            };
            let rows = self.store.record_index().range(collection, part);
            let is_last_part = rows.len() < limit;
            for (summary, body) in rows {
                let version = summary
                    .has_lists
                    .then(|| self.store.get(&summary.id))
                    .flatten();
                let links = version.as_ref().and_then(|version| version.member("links"));
                let files = version.as_deref().map(file_refs).unwrap_or_default();
                let content =
                    self.space()
                        .open_body(collection, &summary.key, body.as_ref(), links);
                records.push(Record::new(summary, collection, content, &files));
            }
            if is_last_part {
                break;
            }
        }
        self.store.save_caches();
        records
    }

    /// Returns the records of one collection or of all, ordered by key. Each is the latest version
    /// that stands (03 §5). Deleted records are omitted, and so are those that have lost to a
    /// [twin](crate::Collection). Generated keys do not follow the order of writing; sort by
    /// [`Record::created_at`] for that.
    pub fn records(&self, collection: Option<&str>) -> Vec<Record> {
        let Some(collection) = collection else {
            let collections = self.store.sums().map(|(name, _)| name);
            let mut records: Vec<Record> = collections
                .flat_map(|name| self.records(Some(name)))
                .collect();
            records.sort_by(|one, other| one.key.cmp(&other.key));
            return records;
        };
        if self.is_indexed(collection) {
            let all = RecordRange {
                order: Order::Key,
                is_descending: false,
                after: None,
                limit: usize::MAX,
            };
            return self.records_in(collection, all);
        }
        let keys = self.store.keys_in(collection);
        let records = keys.iter().filter_map(|key| self.record(key));
        records
            .filter(|record| record.collection == collection)
            .filter(|record| self.loss_to_twin(&record.key).is_none())
            .collect()
    }

    /// Returns the record at `key`, resolved as in [`records`](Replica::records), even if it has
    /// lost to a twin.
    pub fn record(&self, key: &str) -> Option<Record> {
        let version = self.resolve(self.store.current(key)?)?;
        self.to_record(&version)
    }

    /// Decrypts any stored version, whether or not it is current or stands.
    pub(crate) fn to_record(&self, version: &Version) -> Option<Record> {
        let content = self.space().open_with_links(version);
        Some(Record::new(
            self.summarize(version)?,
            version.collection(),
            content,
            &file_refs(version),
        ))
    }

    /// Judges the records that may have changed since the last call. The caller must then save the
    /// store's caches.
    pub(super) fn update_record_index(&self) {
        let inputs = self.gatekeeper().withdrawal_inputs();
        // An index from a build that chose the other twin has other conditions, and is rebuilt.
        let conditions = match self.unrescued_prefix {
            Some(prefix) => format!("latest twin, {inputs} except {prefix}"),
            None => format!("latest twin, {inputs}"),
        };
        let watermark = self.store.watermark("records", conditions);
        let mut judged = watermark.get();
        if judged == self.store.revision() {
            return;
        }

        // While a record lacks its heads, any access change may decide it. This mark is one more
        // than the history's length when such a record was judged, or else 0.
        let undecided = self.store.watermark("undecided records", String::new());
        let mark = self.gatekeeper().history().len() as u64 + 1;
        if ![0, mark].contains(&undecided.get()) {
            judged = 0;
            watermark.set(0);
            undecided.set(0);
        }

        // If this is interrupted, the index mixes verdicts under the old and the new conditions.
        watermark.set(judged);
        let index = self.store.record_index();
        let mut keys = self
            .store
            .keys_changed_after(judged, |name| !self.is_rescued_by_app(name));
        let twins: Vec<String> = keys
            .iter()
            .flat_map(|key| self.store.twins_of(key))
            .collect();
        keys.extend(twins);
        for key in keys {
            let current = self
                .store
                .current(&key)
                .filter(|current| self.is_indexed(current.collection()));
            let current_id = current.as_ref().map(|current| current.id());
            let visible = current.and_then(|current| self.resolve(current));
            if visible.as_ref().map(|visible| visible.id()) != current_id {
                let mut versions = self.store.whole_versions_at(&key);
                if versions.any(|version| self.gatekeeper().lacks_heads_of(&version)) {
                    undecided.set(mark);
                }
            }
            let visible = visible.filter(|_| self.loss_to_twin(&key).is_none());
            match visible.and_then(|version| self.summarize(&version)) {
                Some(summary) if index.contains(&summary) => {}
                Some(summary) => index.put(&summary),
                None => index.remove(&key),
            }
        }
        watermark.set(self.store.revision());
    }

    /// The library reads the system collections after each access change, which must not judge the
    /// app's records.
    fn is_indexed(&self, collection: &str) -> bool {
        !is_system(collection) && !self.is_rescued_by_app(collection)
    }

    /// Returns the version that readers see in place of a record's `current` one, unless that is a
    /// delete.
    fn resolve(&self, current: Arc<Version>) -> Option<Arc<Version>> {
        let visible = if !current.is_stub() && self.stands(&current) {
            current
        } else {
            self.gatekeeper()
                .visible_version(current.collection(), current.key(), &self.store)?
        };
        (!visible.deleted()).then_some(visible)
    }

    fn summarize(&self, version: &Version) -> Option<RecordSummary> {
        let first = version.genesis().and_then(|id| self.store.get(&id));
        let first = first.as_deref().unwrap_or(version);
        Some(RecordSummary {
            id: version.id(),
            key: version.key().to_owned(),
            seq: version.seq(),
            author: author_account(version)?,
            creator: author_account(first)?,
            created_at: written_at(first),
            updated_at: written_at(version),
            is_unchecked: validation::is_unchecked(self, version),
            has_lists: version
                .member("links")
                .or(version.member("files"))
                .is_some(),
        })
    }

    pub(crate) fn stands(&self, version: &Version) -> bool {
        self.gatekeeper().verdict(version, &self.store) == Verdict::Stands
    }

    /// Returns the latest version at `key` in `collection` that satisfies `filter` (02 §4.3).
    pub(super) fn latest_version(
        &self,
        collection: &str,
        key: &str,
        filter: impl Fn(&Version) -> bool,
    ) -> Option<Arc<Version>> {
        let mut versions = self.store.versions_at(key);
        versions.find(|version| version.collection() == collection && filter(version))
    }
}
