//! Summarizes a space's access history: heads, members and changes that were not applied.

use std::collections::{BTreeMap, BTreeSet};

use minca_access::history::{AssignedRole, Status};
use minca_record::content_id::ContentId;
use minca_record::json::Text;

use super::Explainer;
use crate::commands::explain::report::explanation::ChangeRef;
use crate::commands::explain::report::files::FileFacts;
use crate::commands::explain::report::ruling::{SpecStep, Verdict};
use crate::commands::explain::report::stall::StallReport;

/// A current member of the space.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The account.
    pub account: Text,
    /// Whether the account is a founder.
    pub is_founder: bool,
    /// Each role with the change that assigned it.
    pub roles: Vec<AssignedRole>,
}

/// A version of an access collection that was not applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnappliedChange {
    /// The change.
    pub change: ChangeRef,
    /// The verdict.
    pub verdict: Verdict,
    /// The protocol step that produced the verdict.
    pub step: SpecStep,
    /// A machine-readable reason code.
    pub reason: Option<&'static str>,
    /// A human-readable statement of the rule that applied.
    pub rule: String,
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

impl Explainer {
    /// Summarizes the access history.
    pub fn overview(&mut self) -> Overview {
        let ids: Vec<ContentId> = self.access.keys().copied().collect();
        let mut counts = BTreeMap::new();
        let mut not_applied = Vec::new();
        for id in ids {
            let ruling = self.access_ruling(&id);
            *counts.entry(ruling.verdict).or_default() += 1;
            if ruling.verdict == Verdict::Applied {
                continue;
            }
            let waits_for = match (ruling.verdict, self.event(&id).cloned()) {
                (Verdict::Waiting, Some(event)) => self.missing_dependencies(&event),
                _ => Vec::new(),
            };
            let struck_by = match self.history.status(&id) {
                Some(Status::Struck { by, .. }) => by,
                _ => Vec::new(),
            };
            not_applied.push(UnappliedChange {
                change: self.change_ref(&id),
                verdict: ruling.verdict,
                step: ruling.step,
                reason: ruling.reason,
                rule: ruling.rule,
                struck_by,
                waits_for: self.change_refs(&waits_for),
            });
        }
        Overview {
            space: self.constitution.id(),
            is_private: self.constitution.is_private(),
            counts,
            heads: self.history.heads(),
            members: self.members(),
            key_due: self
                .constitution
                .is_private()
                .then(|| self.history.is_key_due()),
            not_applied,
            files: None,
            stall: StallReport::default(),
        }
    }

    fn members(&mut self) -> Vec<Member> {
        let mut current = self.history.current();
        let founders: BTreeSet<Text> = current.founders.into_iter().collect();
        let assigned = current.assigned.keys().cloned();
        let accounts: BTreeSet<Text> = founders.iter().cloned().chain(assigned).collect();
        let members = accounts.into_iter().map(|account| {
            let roles = current.assigned.remove(&account).unwrap_or_default();
            let roles = roles.into_iter().map(|(role, by)| AssignedRole {
                role,
                assigned_by: by,
            });
            Member {
                is_founder: founders.contains(&account),
                roles: roles.collect(),
                account,
            }
        });
        members.collect()
    }
}
