//! Applies a space's [`IngestPolicy`] to inbound versions and files (08 §10.1).
//!
//! Excluded versions are discarded without validation or a reply.

use std::collections::BTreeSet;

use minca_record::content_id::ContentId;
use minca_record::json::Object;
use minca_sync::message::Holds;

use crate::claims;
use crate::outbox::Outbox;
use rows::{IngestMode, IngestPolicy};

/// Limit label: the space is not hosted for this data.
const NOT_HOSTED: &str = "not_hosted";

/// A space's ingest policy.
#[derive(Debug)]
pub(crate) struct IngestFilter {
    policy: IngestPolicy,
    holds: Holds,
    expects_discards: bool,
}

impl IngestFilter {
    pub(crate) fn new(policy: IngestPolicy) -> IngestFilter {
        let holds = match policy.mode {
            IngestMode::All => Holds::All,
            IngestMode::SystemOnly => Holds::Only(BTreeSet::new()),
        };
        IngestFilter {
            policy,
            holds,
            expects_discards: false,
        }
    }

    pub(crate) fn policy(&self) -> IngestPolicy {
        self.policy
    }

    /// The collections that the host advertises and reconciles.
    pub(crate) fn holds(&self) -> &Holds {
        &self.holds
    }

    /// Whether nothing but an attachment hosts the space. Anyone with an invite can attach it,
    /// which must not make validation stricter for its other payers.
    pub(super) fn is_only_carry_space(&self) -> bool {
        matches!(self.policy.mode, IngestMode::SystemOnly)
    }

    /// Records that any version may be discarded from now on.
    pub(super) fn expect_discards(&mut self) {
        self.expects_discards = true;
    }

    /// Whether a storage limit may discard versions.
    pub(crate) fn expects_discards(&self) -> bool {
        self.expects_discards
    }

    /// Whether a storage limit may discard versions of an advertised collection.
    pub(crate) fn may_discard(&self, collection: &str) -> bool {
        self.expects_discards && self.holds.includes(collection)
    }

    /// The label of the limit that blocks all file fetches, if any.
    pub(crate) fn file_block(&self) -> Option<&'static str> {
        match self.policy.mode {
            IngestMode::All => None,
            IngestMode::SystemOnly => Some(NOT_HOSTED),
        }
    }

    /// Drops the versions that the policy excludes.
    /// [`Ingest::apply_policy`](super::Ingest::apply_policy) describes `on_received`.
    pub(super) fn retain(
        &self,
        versions: &mut Vec<Object>,
        out: &mut Outbox,
        mut on_received: impl FnMut(ContentId, &str),
    ) {
        versions.retain(|version| {
            let collection = claims::collection(version);
            let is_held = self.holds.includes(collection);
            if !is_held {
                out.record_limit(NOT_HOSTED);
            } else if self.expects_discards
                && let Some(id) = claims::id(version)
            {
                on_received(id, collection);
            }
            is_held
        });
    }
}
