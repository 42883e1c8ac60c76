//! Explains access changes, which are the versions of access collections.

use minca_access::Event;
use minca_access::history::{Admission, Requirement, Status, Strike};
use minca_record::content_id::ContentId;
use minca_record::json::Value;
use minca_record::version::{ChainError, ChainStatus, Version, VersionError};

use super::subject::{describe_change, subject_json};
use super::{AccessVersion, Explainer};
use crate::report::explanation::{ChangeFacts, Explanation, RequirementFacts, StrikeFacts};
use crate::report::verdict::{
    SpecStep, Verdict, VerdictDetails, describe_refusal, refusal_verdict, validation_step,
};

impl Explainer {
    /// Explains a loaded version of an access collection.
    pub(super) fn explain_access(&mut self, id: &ContentId) -> Explanation {
        let details = self.access_verdict(id);
        let (version, event) = match self.access.get(id) {
            Some(AccessVersion::Event(entry)) => (Some(entry.0.clone()), Some(entry.1.clone())),
            Some(AccessVersion::NoEvent(checked, _) | AccessVersion::Chain(checked, _)) => {
                (Some((**checked).clone()), None)
            }
            Some(AccessVersion::Refused(value, refusal)) => {
                let value = value.clone();
                let refusal = *refusal;
                return self.explain_refused(*id, &value, &refusal);
            }
            None => (None, None),
        };
        let version = version.map(|checked| self.version_facts(&checked.version, Some(&checked)));
        let change = event.map(|event| self.change_facts(&event));
        Explanation {
            id: *id,
            version,
            details,
            change,
            record: None,
        }
    }

    /// Explains a copy that fails one of steps 1 to 6 of 02 §9.
    pub(super) fn explain_refused(
        &mut self,
        id: ContentId,
        copy: &Value,
        refusal: &VersionError,
    ) -> Explanation {
        let version = Version::from_json(copy.clone()).ok();
        let version = version.map(|version| self.version_facts(&version, None));
        Explanation {
            id,
            version,
            details: refusal_verdict(refusal),
            change: None,
            record: None,
        }
    }

    /// The verdict on a version of an access collection.
    pub(super) fn access_verdict(&mut self, id: &ContentId) -> VerdictDetails {
        match self.access.get(id) {
            Some(AccessVersion::Event(_)) => status_verdict(self.history.status(id)),
            Some(AccessVersion::NoEvent(_, error)) => VerdictDetails {
                verdict: Verdict::NoEvent,
                step: SpecStep::part_03("3.3"),
                reason: Some(error.reason()),
                rule: error.to_string(),
            },
            Some(AccessVersion::Chain(_, chain)) => chain_verdict(chain),
            Some(AccessVersion::Refused(_, refusal)) => refusal_verdict(refusal),
            None => status_verdict(None),
        }
    }

    fn change_facts(&mut self, event: &Event) -> ChangeFacts {
        let id = &event.id;
        let judged = self.history.explain_event(id);
        let seen_but_struck = if judged.is_some() {
            self.history.struck_in_view(&event.seen)
        } else {
            Vec::new()
        };
        let waits_for = self.missing_dependencies(event);
        let struck_by = self.history.struck_by(id);
        let strikes = self.history.strikes(id);
        let disarmed_by = self.history.disarmed_by(id);
        let (author, among_valid, requirement) = match judged {
            None => (None, None, None),
            Some(judged) => (
                Some(judged.author),
                judged.author_among_valid,
                Some(requirement_facts(event, judged.requirement)),
            ),
        };

        ChangeFacts {
            kind: event.kind.name(),
            subject: subject_json(&event.kind),
            description: describe_change(&event.kind),
            account_is_named: self.history.is_named(&event.root),
            author,
            author_among_valid: among_valid,
            requirement,
            seen_but_struck: self.change_refs(&seen_but_struck),
            struck_by: self.strike_facts(struck_by),
            strikes: self.strike_facts(strikes),
            disarmed_by: self.change_refs(&disarmed_by),
            waits_for: self.change_refs(&waits_for),
        }
    }

    /// The ids in the event's `seen` that are missing or still waiting.
    pub(super) fn missing_dependencies(&self, event: &Event) -> Vec<ContentId> {
        match self.history.admit(event) {
            Admission::SeenMissing(missing) => missing,
            Admission::Admitted | Admission::RootNotNamed => Vec::new(),
        }
    }

    fn strike_facts(&mut self, strikes: Vec<Strike>) -> Vec<StrikeFacts> {
        let facts = strikes.into_iter().map(|strike| StrikeFacts {
            other: self.change_ref(&strike.event),
            is_mutual: strike.is_mutual,
            takes_effect: strike.takes_effect,
        });
        facts.collect()
    }
}

fn requirement_facts(event: &Event, requirement: Requirement) -> RequirementFacts {
    match requirement {
        Requirement::Command { command, arguments } => RequirementFacts::Command {
            command,
            accounts: vec![(event.root.to_string().into(), arguments)],
        },
        Requirement::OpenerCommand { command, openers } => RequirementFacts::Command {
            command,
            accounts: openers,
        },
        Requirement::Membership => RequirementFacts::Membership,
        Requirement::SelfAction => RequirementFacts::SelfAction,
    }
}

/// The verdict for an event's status. An event that is not in the history counts as waiting.
fn status_verdict(status: Option<Status>) -> VerdictDetails {
    let details = |verdict, step, reason, rule: String| VerdictDetails {
        verdict,
        step: SpecStep::part_03(step),
        reason,
        rule,
    };
    match status {
        Some(Status::Applied) => details(
            Verdict::Applied,
            "4.3.4",
            None,
            "the change is allowed in its author's view, is not struck by a reduction that \
             stands, and is still allowed when struck changes are ignored"
                .to_owned(),
        ),
        Some(Status::Refused(refusal)) => details(
            Verdict::Refused,
            "4.5",
            Some(refusal.as_str()),
            describe_refusal(refusal),
        ),
        Some(Status::Struck { by, .. }) if !by.is_empty() => details(
            Verdict::Struck,
            "4.3.3",
            Some("struck"),
            "a reduction that is not itself struck reaches the change and does not cover it; \
             unless the reduction is a revoke or a fork proof, the two are concurrent"
                .to_owned(),
        ),
        Some(Status::Struck { refusal, .. }) => {
            let cause = refusal.map_or_else(String::new, |refusal| format!(": {refusal}"));
            details(
                Verdict::Struck,
                "4.3.4",
                refusal.map(|refusal| refusal.as_str()),
                format!(
                    "the change depends on a struck change: it is allowed in its author's \
                     view, but not when struck changes are ignored{cause}"
                ),
            )
        }
        Some(Status::Waiting) | None => details(
            Verdict::Waiting,
            "4.2",
            Some("seen-missing"),
            "`seen` names a change that is missing or still waiting".to_owned(),
        ),
    }
}

/// The verdict on a version that did not pass step 7 of 02 §9, the chain check.
pub(super) fn chain_verdict(chain: &Result<ChainStatus, ChainError>) -> VerdictDetails {
    let (verdict, reason, rule) = match chain {
        Ok(missing) => (
            Verdict::NotYet,
            missing.reason(),
            "the previous version or the record's first version is missing".to_owned(),
        ),
        Err(refusal) => (
            Verdict::Refused,
            Some(refusal.reason()),
            refusal.to_string(),
        ),
    };
    VerdictDetails {
        verdict,
        step: validation_step("9.7"),
        reason,
        rule,
    }
}
