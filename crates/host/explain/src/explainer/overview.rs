//! Summarizes a space's access history: heads, members and changes that were not applied.

use std::collections::{BTreeMap, BTreeSet};

use minca_access::history::{AssignedRole, MemberStatus, Status};
use minca_record::content_id::ContentId;
use minca_record::json::Text;

use super::Explainer;
use crate::report::overview::{Member, Overview, UnappliedChange};
use crate::report::stall::StallReport;
use crate::report::verdict::Verdict;

impl Explainer {
    /// Summarizes the access history.
    pub fn overview(&mut self) -> Overview {
        let ids: Vec<ContentId> = self.access.keys().copied().collect();
        let mut counts = BTreeMap::new();
        let mut not_applied = Vec::new();
        for id in ids {
            let details = self.access_verdict(&id);
            *counts.entry(details.verdict).or_default() += 1;
            if details.verdict == Verdict::Applied {
                continue;
            }

            let waits_for = match (details.verdict, self.event(&id).cloned()) {
                (Verdict::Waiting, Some(event)) => self.missing_dependencies(&event),
                _ => Vec::new(),
            };
            let struck_by = match self.history.status(&id) {
                Some(Status::Struck { by, .. }) => by,
                _ => Vec::new(),
            };
            not_applied.push(UnappliedChange {
                change: self.change_ref(&id),
                details,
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
            let status = MemberStatus {
                is_founder: founders.contains(&account),
                roles: roles.collect(),
            };
            Member { account, status }
        });
        members.collect()
    }
}
