//! Checks a version against the rules of its collection's definition, as a host does (02 §7, §9.4 B
//! steps 4 and 6 to 9).

use minca_access::history;
use minca_record::content_id::ContentId;
use minca_record::definition::{Definition, DefinitionStatus};
use minca_record::rules::{BodyAccess, FirstVersion, has_rules};
use minca_record::version::{VerifiedVersion, Version};

use super::{AccessVersion, Explainer};
use crate::report::explanation::{DefinitionFacts, RecordFacts};
use crate::report::verdict::{SpecStep, Verdict, VerdictDetails};

const FINAL: &str = "final";
const TAGS: &str = "tags";
const ONE_PER: &str = "onePer";
const FIXED: &str = "fixed";

impl Explainer {
    /// Adds the version's definition to `facts`, and returns the first rule that the version
    /// breaks. `verdict` is the access history's.
    pub(super) fn check_definition(
        &mut self,
        checked: &VerifiedVersion,
        first: FirstVersion<'_>,
        verdict: history::Verdict,
        facts: &mut RecordFacts,
    ) -> Option<VerdictDetails> {
        let version = &checked.version;
        let ids = self
            .history
            .definition_candidates(version.collection(), version.seen());
        let status = DefinitionStatus::resolve(ids.iter().map(|id| self.definition(id)));
        let definition = status.definition();
        let in_force = ids.iter().find(|id| self.definition(id) == status);

        facts.definition = Some(match (&status, in_force) {
            (DefinitionStatus::Contested, _) => DefinitionFacts::Contested(self.change_refs(&ids)),
            _ if !has_rules(version.collection()) => DefinitionFacts::NotApplicable,
            (_, None) => DefinitionFacts::None,
            (_, Some(id)) => DefinitionFacts::InForce {
                event: self.change_ref(id),
                rules: definition.map(rule_names),
            },
        });
        if let Some(definition) = definition {
            facts.unchecked = unchecked_rules(definition, &self.body_access, version, first);
        }

        let checked =
            history::check_definition(checked, verdict, &status, &self.body_access, Some(first));
        let Err(history::DefinitionError::Rule(violation)) = checked else {
            return None;
        };

        let (part, number) = violation.step();
        let step = SpecStep {
            part,
            number: number.to_owned(),
        };
        Some(VerdictDetails {
            verdict: Verdict::Refused,
            step,
            reason: Some(violation.reason()),
            rule: violation.to_string(),
        })
    }

    fn definition(&self, event: &ContentId) -> DefinitionStatus {
        match self.access.get(event) {
            Some(AccessVersion::Event(entry)) => {
                DefinitionStatus::from_version(&entry.0.version, entry.0.version.body())
            }
            _ => DefinitionStatus::Absent,
        }
    }
}

/// The protocol names of the rules that a definition enables.
fn rule_names(definition: &Definition) -> Vec<&'static str> {
    let rules = &definition.rules;
    let enabled = [
        (rules.is_final, FINAL),
        (!definition.topics.is_empty(), TAGS),
        (rules.one_per.is_some(), ONE_PER),
        (rules.fixed.is_some(), FIXED),
    ];
    let enabled = enabled.into_iter().filter(|(is_enabled, _)| *is_enabled);
    enabled.map(|(_, name)| name).collect()
}

/// The rules that apply to the version but need data that the host cannot read (02 §7.2).
fn unchecked_rules(
    definition: &Definition,
    body_access: &BodyAccess,
    version: &Version,
    first: FirstVersion<'_>,
) -> Vec<&'static str> {
    if version.deleted() {
        return Vec::new();
    }

    let rules = &definition.rules;
    let has_keys = matches!(body_access, BodyAccess::Public(_));
    let is_body_readable = body_access.body(version.body()).is_some();
    let are_both_readable = is_body_readable && body_access.body(first.body).is_some();
    let can_derive = has_keys && is_body_readable;
    let can_derive_key =
        can_derive || (has_keys && version.body().is_some_and(|body| body.is_null()));
    let is_compared_to_first = version.seq() > 0 && first.retain;

    let candidates = [
        (!definition.topics.is_empty() && !can_derive, TAGS),
        (
            rules.one_per.is_some() && version.seq() == 0 && !can_derive_key,
            ONE_PER,
        ),
        (
            rules.fixed.is_some() && is_compared_to_first && !are_both_readable,
            FIXED,
        ),
    ];
    let unchecked = candidates
        .into_iter()
        .filter(|(is_unchecked, _)| *is_unchecked);
    unchecked.map(|(_, name)| name).collect()
}
