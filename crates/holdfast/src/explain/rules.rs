//! The rules of the definition in force (02 §7, §9.4 B steps 4 and 6 to 9), as a host
//! judges them.

use minca_access::history;
use minca_record::content_id::ContentId;
use minca_record::definition::{Definition, DefinitionStatus};
use minca_record::rules::{FirstVersion, RuleRefusal, Sight, check_final, check_rules, has_rules};
use minca_record::version::{Checked, Version};

use super::facts::{DefinitionFacts, RecordFacts};
use super::held::{Access, Held};
use super::step::{Ruling, Verdict, WhichStep};

const FINAL: &str = "final";
const TAGS: &str = "tags";
const ONE_PER: &str = "onePer";
const FIXED: &str = "fixed";

impl Held {
    /// Adds the version's definition to `facts`, and returns the first rule that the version
    /// breaks. `verdict` is the access history's.
    pub(super) fn check_definition(
        &mut self,
        checked: &Checked,
        first: FirstVersion<'_>,
        verdict: history::Verdict,
        facts: &mut RecordFacts,
    ) -> Option<Ruling> {
        let version = &checked.version;
        let ids = self
            .history
            .definition_candidates(version.collection(), version.seen());
        let status = DefinitionStatus::resolve(ids.iter().map(|id| self.definition(id)));
        let definition = status.definition();
        let in_force = ids.iter().find(|id| self.definition(id) == status);
        facts.definition = Some(match (&status, in_force) {
            (DefinitionStatus::Contested, _) => DefinitionFacts::Contested(self.mentions(&ids)),
            _ if !has_rules(version.collection()) => DefinitionFacts::NotAsked,
            (_, None) => DefinitionFacts::None,
            (_, Some(id)) => DefinitionFacts::InForce {
                event: self.mention(id),
                rules: definition.map(names),
            },
        });
        if let Some(definition) = definition {
            facts.unchecked = unchecked_of(definition, &self.sight, version, first);
        }
        let check = || {
            status.check(version)?;
            if matches!(
                verdict,
                history::Verdict::Refused | history::Verdict::NotYet
            ) {
                return Ok(());
            }
            check_final(definition, version)?;
            check_rules(
                &self.sight,
                definition,
                version,
                &checked.root.to_string(),
                first,
            )
        };
        let broken = check().err()?;
        let step = match broken {
            RuleRefusal::OnePerKey => WhichStep::of_02("4.1"),
            RuleRefusal::Contested => WhichStep::of_02("6.3"),
            RuleRefusal::Final => WhichStep::of_03("5.2.9"),
            RuleRefusal::Tags
            | RuleRefusal::NotRetained
            | RuleRefusal::OnePer
            | RuleRefusal::Fixed => WhichStep::of_03("5.2.11"),
        };
        Some(Ruling {
            verdict: Verdict::Refused,
            step,
            reason: Some(broken.reason()),
            rule: broken.to_string(),
        })
    }

    fn definition(&self, event: &ContentId) -> DefinitionStatus {
        match self.access.get(event) {
            Some(Access::Event(both)) => {
                DefinitionStatus::read(&both.0.version, both.0.version.body())
            }
            _ => DefinitionStatus::Absent,
        }
    }
}

/// What a definition asks for, by the protocol's names.
fn names(definition: &Definition) -> Vec<&'static str> {
    let rules = &definition.rules;
    let asked = [
        (rules.is_final, FINAL),
        (!definition.topics.is_empty(), TAGS),
        (rules.one_per.is_some(), ONE_PER),
        (rules.fixed.is_some(), FIXED),
    ];
    let asked = asked.into_iter().filter(|(is_asked, _)| *is_asked);
    asked.map(|(_, name)| name).collect()
}

/// What of it would apply to the version and can't be checked with what can be read here
/// (02 §7.2).
fn unchecked_of(
    definition: &Definition,
    sight: &Sight,
    version: &Version,
    first: FirstVersion<'_>,
) -> Vec<&'static str> {
    if version.deleted() {
        return Vec::new();
    }
    let rules = &definition.rules;
    let has_keys = matches!(sight, Sight::Public(_));
    let body_is_read = sight.body(version.body()).is_some();
    let both_are_read = body_is_read && sight.body(first.body).is_some();
    let can_derive = has_keys && body_is_read;
    let can_derive_key =
        can_derive || (has_keys && version.body().is_some_and(|body| body.is_null()));
    let is_measured = version.seq() > 0 && first.retain;
    let applying = [
        (!definition.topics.is_empty() && !can_derive, TAGS),
        (
            rules.one_per.is_some() && version.seq() == 0 && !can_derive_key,
            ONE_PER,
        ),
        (
            rules.fixed.is_some() && is_measured && !both_are_read,
            FIXED,
        ),
    ];
    let unchecked = applying
        .into_iter()
        .filter(|(is_unchecked, _)| *is_unchecked);
    unchecked.map(|(_, name)| name).collect()
}
