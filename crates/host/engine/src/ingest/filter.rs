//! Applies a space's [`IngestPolicy`] to inbound versions and files (08 §10.1, §17.1).
//!
//! Excluded versions are discarded without validation or a reply.

use std::collections::BTreeSet;

use minca_record::content_id::ContentId;
use minca_record::json::Object;
use minca_record::requirement::is_access_collection;
use minca_sync::message::{Holds, is_system};

use crate::claims;
use crate::outbox::Outbox;
use rows::{Batch, IngestMode, IngestPolicy, VersionRow};

/// Limit label: the space is not hosted for this data.
const NOT_HOSTED: &str = "not_hosted";

/// Limit label: the subscribers are at their quota.
const QUOTA_FULL: &str = "quota_full";

/// Limit label: a carry space is at its size limit.
const CARRY_SPACE_FULL: &str = "carry_space_bytes";

/// A space's ingest policy and its usage so far.
#[derive(Debug)]
pub(crate) struct IngestFilter {
    policy: IngestPolicy,
    holds: Holds,
    expects_discards: bool,
    /// Bodies were dropped since usage was last read, so the usage may be an overestimate.
    is_usage_stale: bool,
    /// Bytes committed since the usage read in flight started.
    added_during_read: Option<u64>,
}

impl IngestFilter {
    pub(crate) fn new(policy: IngestPolicy) -> IngestFilter {
        let holds = match policy.mode {
            IngestMode::All | IngestMode::NoNewFiles => Holds::All,
            IngestMode::SystemOnly { .. } => Holds::Only(BTreeSet::new()),
        };
        IngestFilter {
            policy,
            holds,
            expects_discards: false,
            is_usage_stale: false,
            added_during_read: None,
        }
    }

    /// The collections that the host advertises and reconciles.
    pub(crate) fn holds(&self) -> &Holds {
        &self.holds
    }

    /// Whether nothing but an attachment hosts the space. Anyone with an invite can attach it, which
    /// must not make validation stricter for its other payers.
    pub(super) fn is_only_carry_space(&self) -> bool {
        matches!(self.policy.mode, IngestMode::SystemOnly { .. })
    }

    /// Records that any version may be discarded from now on.
    pub(super) fn expect_discards(&mut self) {
        self.expects_discards = true;
    }

    /// Whether a quota may discard versions of an advertised collection.
    pub(crate) fn may_discard(&self, collection: &str) -> bool {
        (self.expects_discards && self.holds.includes(collection))
            || (self.is_full()
                && is_system(collection)
                && !is_access_collection(&collection.into()))
    }

    /// The label of the limit that blocks all file fetches, if any.
    pub(crate) fn file_block(&self) -> Option<&'static str> {
        match self.policy.mode {
            IngestMode::All | IngestMode::NoNewFiles => None,
            IngestMode::SystemOnly { .. } => Some(NOT_HOSTED),
        }
    }

    /// The label of the limit that blocks new files, if any. Partly stored files already use quota
    /// and are useless until complete, so they continue.
    pub(crate) fn new_file_block(&self) -> Option<&'static str> {
        matches!(self.policy.mode, IngestMode::NoNewFiles).then_some(QUOTA_FULL)
    }

    /// Drops the versions that the policy excludes.
    /// [`Ingest::apply_policy`](super::Ingest::apply_policy) describes `on_outcome`.
    pub(super) fn retain(
        &self,
        versions: &mut Vec<Object>,
        out: &mut Outbox,
        mut on_outcome: impl FnMut(ContentId, &str, bool),
    ) {
        versions.retain(|version| {
            let (limit, collection) = (self.exclusion(version), claims::collection(version));
            if let Some(limit) = limit {
                out.record_limit(limit);
            }
            if self.may_discard(collection)
                && let Some(id) = claims::id(version)
            {
                on_outcome(id, collection, limit.is_some());
            }
            limit.is_none()
        });
    }

    /// The label of the limit that excludes a version, if any.
    fn exclusion(&self, version: &Object) -> Option<&'static str> {
        if !self.holds.includes(claims::collection(version)) {
            return Some(NOT_HOSTED);
        }
        // A delete frees quota, and may follow versions that only exist as stubs.
        let adds_data = claims::has_body(version) && !claims::is_change(version);
        (self.is_full() && adds_data).then_some(CARRY_SPACE_FULL)
    }

    /// Whether it is a carry space at its size limit.
    pub(super) fn is_full(&self) -> bool {
        match self.policy.mode {
            IngestMode::SystemOnly {
                max_bytes,
                used_bytes: bytes,
            } => bytes >= max_bytes,
            IngestMode::All | IngestMode::NoNewFiles => false,
        }
    }

    /// Adds a commit to the usage. The size of dropped bodies is unknown here.
    pub(super) fn record_commit<'a>(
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

    /// Returns whether to read the usage from the store, and if so marks that read as in flight. A
    /// read is needed when the space looks full by a stale estimate.
    pub(super) fn start_usage_read(&mut self) -> bool {
        let is_needed = self.is_full() && self.is_usage_stale && self.added_during_read.is_none();
        if is_needed {
            self.is_usage_stale = false;
            self.added_during_read = Some(0);
        }
        is_needed
    }

    /// Applies the store's usage, and returns whether it is within the limit. Commits made during
    /// the read may be counted twice.
    pub(super) fn finish_usage_read(&mut self, bytes: u64) -> bool {
        let added = self.added_during_read.take().unwrap_or_default();
        if let IngestMode::SystemOnly { used_bytes, .. } = &mut self.policy.mode {
            *used_bytes = bytes.saturating_add(added);
        }
        !self.is_full()
    }
}
