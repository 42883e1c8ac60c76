//! Record queries on a [`Replica`]. Each record resolves to its latest version that stands.

use std::cmp::Ordering;
use std::sync::Arc;

use minca_access::history::Verdict;
use minca_record::content_id::ContentId;
use minca_record::json::Text;
use minca_record::version::{Version, supersedes};

use super::Replica;
use crate::space::OpenedBody;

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
    /// The writer's timestamp.
    pub created_at: Text,
    /// The content.
    pub body: OpenedBody,
}

impl Replica {
    /// Returns the records of one collection or of all, ordered by key. Each is the latest version
    /// that stands (03 §5). Deleted records are omitted.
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

    fn resolve_record(&self, current: &Arc<Version>) -> Option<Record> {
        let version = self.latest_standing_version(current)?;
        (!version.deleted()).then(|| Record {
            id: version.id(),
            key: version.key().to_owned(),
            collection: version.collection().to_owned(),
            seq: version.seq(),
            created_at: version.created_at().clone(),
            body: self.space().open(version),
        })
    }

    /// Returns the latest version that stands in the record whose newest version is `current`.
    fn latest_standing_version<'a>(
        &'a self,
        current: &'a Arc<Version>,
    ) -> Option<&'a Arc<Version>> {
        let gatekeeper = self.sync.gatekeeper();
        let stands = |version: &Version| {
            matches!(
                gatekeeper.verdict(version, &self.store),
                // A stub cannot be judged without its body.
                Verdict::Stands | Verdict::NotYet
            )
        };
        if stands(current) {
            return Some(current);
        }
        let earlier = self.store.versions_in(current.collection());
        let mut earlier: Vec<&Arc<Version>> = earlier
            .filter(|version| version.key() == current.key())
            .collect();
        earlier.sort_by(|a, b| match supersedes(a.seq(), a.id(), b.seq(), b.id()) {
            true => Ordering::Less,
            false => Ordering::Greater,
        });
        earlier.into_iter().find(|version| stands(version))
    }
}
