//! What a device shows and stores at one moment, and the protocol's verdicts on a set of versions.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Result, ensure};
use minca_access::history::Verdict;

use crate::replica::protocol::gatekeeper::Gatekeeper;
use crate::storage::local_store::LocalStore;
use crate::{ContentId, LossCause, OpenedBody, Record, Space, SpaceHandle, Version};

pub(super) const NOTES: &str = "app.note";

pub(super) type Versions = BTreeMap<ContentId, Arc<Version>>;

pub(super) fn by_id(versions: impl IntoIterator<Item = Arc<Version>>) -> Versions {
    let versions = versions.into_iter();
    versions.map(|version| (version.id(), version)).collect()
}

/// The content of a record, as a user sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Content {
    Text(String),
    /// The record is deleted or unknown.
    Absent,
    /// The record is listed without a readable body.
    Missing,
}

impl Content {
    pub(super) fn of(body: &OpenedBody) -> Content {
        let object = body.as_object();
        match object.and_then(|object| object.str_member("text")) {
            Some(text) => Content::Text(text.to_owned()),
            None if *body == OpenedBody::Deleted => Content::Absent,
            None => Content::Missing,
        }
    }
}

/// One device's copy of the space. It is empty if the device does not have the space.
#[derive(Default)]
pub(super) struct Snapshot {
    pub(super) records: Vec<Record>,
    pub(super) lost_edits: Vec<(Record, LossCause)>,
    pub(super) versions: Versions,
}

impl Snapshot {
    pub(super) fn of(space: &SpaceHandle) -> Result<Snapshot> {
        let lost_edits = space.lost_edits()?.into_iter();
        let records = space.records(NOTES)?;
        let judged_now: Vec<Record> = space.inspect(|replica| {
            let keys = replica.store().keys_in(NOTES);
            keys.iter().filter_map(|key| replica.record(key)).collect()
        })?;
        ensure!(
            records.len() == judged_now.len()
                && judged_now.iter().all(|record| records.contains(record)),
            "the index has an outdated verdict"
        );
        Ok(Snapshot {
            records,
            lost_edits: lost_edits
                .map(|edit| (edit.record().clone(), edit.cause()))
                .collect(),
            versions: space.inspect(|replica| by_id(replica.store().versions()))?,
        })
    }

    pub(super) fn shown(&self, key: &str) -> Content {
        let record = self.records.iter().find(|record| record.key == key);
        record.map_or(Content::Absent, |record| Content::of(&record.body))
    }

    pub(super) fn offers(&self, key: &str, content: &Content) -> bool {
        let mut edits = self.lost_edits.iter();
        edits.any(|(edit, _)| edit.key == key && Content::of(&edit.body) == *content)
    }
}

/// A reader that has exactly the given versions, and no keys.
pub(super) struct Replay {
    store: LocalStore,
    gatekeeper: Gatekeeper,
}

impl Replay {
    pub(super) fn of(space: &Space, sets: &[&Versions]) -> Replay {
        let mut store = LocalStore::in_memory();
        for version in sets.iter().flat_map(|set| set.values()) {
            store.stage(Version::clone(version), false);
        }
        store.commit().unwrap();
        let space = Space::with_keys(space.constitution().clone(), []);
        let gatekeeper = Gatekeeper::new(space, &store);
        Replay { store, gatekeeper }
    }

    pub(super) fn stands(&self, id: ContentId) -> bool {
        let version = self.store.get(&id);
        version.is_some_and(|version| {
            self.gatekeeper.verdict(&version, &self.store) == Verdict::Stands
        })
    }
}
