//! The summary of a space: heads, members and changes that were not applied.

use std::collections::BTreeMap;

use minca_access::history::MemberStatus;
use minca_record::content_id::ContentId;
use minca_record::json::Text;

use super::explanation::ChangeRef;
use super::files::FileFacts;
use super::stall::StallReport;
use super::verdict::{Verdict, VerdictDetails};

/// A current member of the space.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The account.
    pub account: Text,
    /// The account's founder status and roles.
    pub status: MemberStatus,
}

/// A version of an access collection that was not applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnappliedChange {
    /// The change.
    pub change: ChangeRef,
    /// The verdict and its grounds.
    pub details: VerdictDetails,
    /// The reductions that strike the change.
    pub struck_by: Vec<ContentId>,
    /// Dependencies that are missing or still waiting.
    pub waits_for: Vec<ChangeRef>,
}

/// A summary of a space's access history, files and stalled versions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Overview {
    /// The space's id.
    pub space: ContentId,
    /// Whether the space is private.
    pub is_private: bool,
    /// The number of access versions by verdict.
    pub counts: BTreeMap<Verdict, usize>,
    /// The current heads of the history, which a new write would name in `seen`.
    pub heads: Vec<ContentId>,
    /// The members, sorted.
    pub members: Vec<Member>,
    /// Whether a key rotation is due. `None` in a public space.
    pub key_due: Option<bool>,
    /// The changes that were not applied, sorted by id.
    pub not_applied: Vec<UnappliedChange>,
    /// The state of the space's files. `None` if the source does not record it.
    pub files: Option<FileFacts>,
    /// Versions that wait at the host for a dependency.
    pub stall: StallReport,
}
