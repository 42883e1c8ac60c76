//! Record queries on a [`Replica`]. Each record resolves to its latest version that stands.

use minca_access::history::Verdict;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::Text;
use minca_record::version::Version;

use super::{Replica, validation};
use crate::space::OpenedBody;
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
    /// When the current version was written, according to its author's clock. The usual form is
    /// `2026-01-01T00:00:00.000Z`, which sorts by time, but an author can write any text.
    pub created_at: Text,
    /// The content.
    pub body: OpenedBody,
    /// Whether the version was written under a contract, which this library cannot evaluate, or under
    /// a definition that this device cannot read. Other apps may not count such a record (02 §6.1).
    pub is_unchecked: bool,
}

impl Replica {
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
        Some(Record {
            id: version.id(),
            key: version.key().to_owned(),
            collection: version.collection().to_owned(),
            seq: version.seq(),
            author: author_account(version)?,
            created_at: version.created_at().clone(),
            body: self.space().open(version),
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
