//! Applies a space's [`IngestPolicy`] to inbound versions and files (08 §10.1, §17.1).
//!
//! Excluded versions are discarded without validation or a reply. Versions restored from the bucket
//! bypass the policy, because the host accepted them before.

use std::collections::BTreeSet;

use minca_record::json::{Object, Value};
use minca_record::requirement::is_access_collection;
use minca_sync::message::{Holds, is_system};

use crate::Engine;
use crate::confirmation::Unconfirmed;
use crate::event::{JobId, Metric, Millis, PeerId, StoreFailure};
use crate::pipeline::{object_claimed_id, object_claims_a_change};
use crate::reads::ReadPurpose;
use crate::rows::{Batch, IngestMode, IngestPolicy, VersionRow};

/// Limit label: the space is not hosted for this data.
const NOT_HOSTED: &str = "not_hosted";

/// Limit label: the subscribers are at their quota.
const QUOTA_FULL: &str = "quota_full";

/// Limit label: the subscribers are far over their quota.
const QUOTA_FROZEN: &str = "quota_frozen";

/// Limit label: a carry space is at its size limit.
const CARRY_SPACE_FULL: &str = "carry_space_bytes";

/// A space's ingest policy and its usage so far.
#[derive(Debug)]
pub(crate) struct IngestFilter {
    policy: IngestPolicy,
    holds: Holds,
    /// Bodies were dropped since usage was last read, so it may be overestimated.
    is_usage_stale: bool,
    /// Bytes committed since the usage read in flight started.
    added_during_read: Option<u64>,
}

impl IngestFilter {
    pub(crate) fn new(policy: IngestPolicy) -> IngestFilter {
        let holds = match policy.mode {
            IngestMode::All | IngestMode::NoNewFiles | IngestMode::Frozen => Holds::All,
            IngestMode::SystemOnly { .. } => Holds::Only(BTreeSet::new()),
        };
        IngestFilter {
            policy,
            holds,
            is_usage_stale: false,
            added_during_read: None,
        }
    }

    /// The collections that the host advertises and reconciles.
    pub(crate) fn holds(&self) -> &Holds {
        &self.holds
    }

    pub(crate) fn is_carry_space(&self) -> bool {
        self.policy.is_carry_space
    }

    pub(crate) fn accepts(&self, collection: &str) -> bool {
        self.holds.includes(collection)
    }

    /// Whether a quota may discard versions of an advertised collection.
    pub(crate) fn may_discard(&self, collection: &str) -> bool {
        match is_system(collection) {
            true => self.is_full() && !is_access_collection(&collection.into()),
            false => self.policy.mode == IngestMode::Frozen,
        }
    }

    /// The label of the limit that blocks all file fetches, if any.
    pub(crate) fn file_block(&self) -> Option<&'static str> {
        match self.policy.mode {
            IngestMode::All | IngestMode::NoNewFiles => None,
            IngestMode::SystemOnly { .. } => Some(NOT_HOSTED),
            IngestMode::Frozen => Some(QUOTA_FROZEN),
        }
    }

    /// The label of the limit that blocks new files, if any. Partly stored files already use quota
    /// and are useless until complete, so they continue.
    pub(crate) fn new_file_block(&self) -> Option<&'static str> {
        matches!(self.policy.mode, IngestMode::NoNewFiles).then_some(QUOTA_FULL)
    }

    /// The label of the limit that excludes a version, if any.
    fn exclusion(&self, version: &Object) -> Option<&'static str> {
        let is_system = is_system(claimed_collection(version));
        match self.policy.mode {
            IngestMode::SystemOnly { .. } if !is_system => Some(NOT_HOSTED),
            IngestMode::SystemOnly { .. } if self.is_full() && !object_claims_a_change(version) => {
                Some(CARRY_SPACE_FULL)
            }
            // A delete frees quota, and may follow versions that only exist as stubs.
            IngestMode::Frozen if !is_system && has_body(version) => Some(QUOTA_FROZEN),
            IngestMode::All
            | IngestMode::NoNewFiles
            | IngestMode::SystemOnly { .. }
            | IngestMode::Frozen => None,
        }
    }

    fn is_full(&self) -> bool {
        match self.policy.mode {
            IngestMode::SystemOnly {
                max_bytes: most_bytes,
                used_bytes: bytes,
            } => bytes >= most_bytes,
            IngestMode::All | IngestMode::NoNewFiles | IngestMode::Frozen => false,
        }
    }

    /// Adds a commit to the usage. The size of dropped bodies is unknown here.
    pub(crate) fn record_commit<'a>(
        &mut self,
        batch: &Batch,
        rows: impl Iterator<Item = &'a VersionRow>,
    ) {
        let IngestMode::SystemOnly {
            used_bytes: bytes, ..
        } = &mut self.policy.mode
        else {
            return;
        };
        let filled = batch.add_bodies.iter().map(|(_, body)| body.len() as u64);
        let added: u64 = rows.map(VersionRow::stored_bytes).chain(filled).sum();
        *bytes = bytes.saturating_add(added);
        if let Some(since) = &mut self.added_during_read {
            *since = since.saturating_add(added);
        }
        self.is_usage_stale |= !batch.drop_bodies.is_empty();
    }

    /// Marks a usage read as in flight if one is needed, and returns whether it is.
    fn start_usage_read(&mut self) -> bool {
        if !self.is_usage_stale || self.added_during_read.is_some() {
            return false;
        }
        self.is_usage_stale = false;
        self.added_during_read = Some(0);
        true
    }

    /// Applies the store's usage. Commits made during the read may be counted twice.
    fn finish_usage_read(&mut self, count: u64) {
        let since = self.added_during_read.take().unwrap_or_default();
        if let IngestMode::SystemOnly {
            used_bytes: bytes, ..
        } = &mut self.policy.mode
        {
            *bytes = count.saturating_add(since);
        }
    }
}

fn claimed_collection(version: &Object) -> &str {
    let collection = version.get("collection").and_then(Value::as_str);
    collection.unwrap_or_default()
}

fn has_body(version: &Object) -> bool {
    let is_delete = version.get("deleted").and_then(Value::as_bool) == Some(true);
    !is_delete && version.get("body").is_some()
}

impl Engine {
    /// Drops the versions that the policy excludes.
    pub(crate) fn apply_policy(&mut self, id: PeerId, mut versions: Vec<Object>) -> Vec<Object> {
        if id == PeerId::BUCKET {
            return versions;
        }
        let mut unconfirmed = self.peers.get_mut(&id).map(|peer| &mut peer.unconfirmed);
        let filter = &self.filter;
        let mut discarded = Vec::new();
        versions.retain(|version| {
            let limit = filter.exclusion(version);
            discarded.extend(limit);
            let collection = claimed_collection(version);
            if filter.may_discard(collection)
                && let (Some(unconfirmed), Some(id)) =
                    (&mut unconfirmed, object_claimed_id(version))
            {
                match limit {
                    Some(_) => unconfirmed.discard(id, collection),
                    None => unconfirmed.accept(&id),
                }
            }
            limit.is_none()
        });
        for limit in discarded {
            self.record(Metric::Limited(limit));
        }
        if self.filter.is_full() && self.filter.start_usage_read() {
            self.read(ReadPurpose::Usage);
        }
        versions
    }

    pub(crate) fn on_usage_read(
        &mut self,
        job: JobId,
        bytes: Result<u64, StoreFailure>,
        now: Millis,
    ) {
        let Some(read) = self.reads.remove(&job) else {
            return;
        };
        let Some(bytes) = self.check_read(bytes, now) else {
            self.postpone(read);
            return;
        };
        self.filter.finish_usage_read(bytes);
        if self.filter.is_full() {
            return;
        }
        // Quota is available again. The next reconciliation finds the discarded versions.
        let due = now + self.config.hello_after_skip;
        for peer in self.peers.values_mut() {
            peer.unconfirmed = Unconfirmed::default();
            peer.hello_by(due);
        }
    }
}
