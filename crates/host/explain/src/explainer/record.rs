//! Explains versions outside the access collections.

use minca_access::history::{self, Body};
use minca_record::content_id::ContentId;
use minca_record::json::Value;
use minca_record::requirement::{RECORD_DELETE, RECORD_WRITE};
use minca_record::rules::{FirstVersion, has_rules};
use minca_record::version::{
    ChainEntry, ChainStatus, VerifiedVersion, Version, check, check_chain_links,
};

use super::change::chain_verdict;
use super::{Explainer, claimed_id};
use crate::report::explanation::{BodyFacts, Explanation, RecordFacts};
use crate::report::verdict::{SpecStep, Verdict, VerdictDetails, describe_step};

impl Explainer {
    /// Explains a version that passes steps 1 to 6 of 02 §9. `predecessors` holds copies of the
    /// previous version and of the record's first version.
    pub(super) fn explain_record(
        &mut self,
        checked: VerifiedVersion,
        predecessors: Vec<Value>,
    ) -> Explanation {
        let version = &checked.version;
        let chain = version.chain();
        let prev = chain.and_then(|chain| self.best_copy(&chain.prev, &predecessors));
        let genesis = chain.and_then(|chain| self.best_copy(&chain.genesis, &predecessors));
        let position = |checked: &Option<VerifiedVersion>| {
            let version = checked.as_ref().map(|checked| &checked.version);
            version.map(ChainEntry::from)
        };
        let chain = check_chain_links(
            version,
            position(&prev).as_ref(),
            position(&genesis).as_ref(),
        );

        let mut facts = RecordFacts {
            command: required_command(version),
            by_creator: match version.seq() {
                0 => Some(true),
                _ => genesis.as_ref().map(|first| first.root == checked.root),
            },
            body: self.body_facts(version),
            author_as_seen: None,
            author_among_valid: None,
            withdrawn_by: None,
            seen_but_struck: Vec::new(),
            missing: Vec::new(),
            definition: None,
            unchecked: Vec::new(),
        };

        let details = match chain {
            Ok(ChainStatus::Complete) => self.judge(&checked, genesis.as_ref(), &mut facts),
            other => {
                if let Ok(ChainStatus::MissingPrev(id) | ChainStatus::MissingGenesis(id)) = &other {
                    facts.missing = vec![self.change_ref(id)];
                }
                chain_verdict(&other)
            }
        };

        let version = self.version_facts(version, Some(&checked));
        Explanation {
            id: checked.version.id(),
            version: Some(version),
            details,
            change: None,
            record: Some(facts),
        }
    }

    /// Finds a valid copy of `id`, preferring a whole version to a stub.
    fn best_copy(&self, id: &ContentId, copies: &[Value]) -> Option<VerifiedVersion> {
        let copies = copies.iter().filter(|copy| claimed_id(copy) == Some(*id));
        let checked = copies.filter_map(|copy| check(copy.clone(), self.constitution.id()).ok());
        let mut checked: Vec<VerifiedVersion> = checked.collect();
        checked.sort_by_key(|checked| checked.version.is_stub());
        checked.into_iter().next()
    }

    /// Applies the steps of 02 §9.4 B in order.
    fn judge(
        &mut self,
        checked: &VerifiedVersion,
        first: Option<&VerifiedVersion>,
        facts: &mut RecordFacts,
    ) -> VerdictDetails {
        let version = &checked.version;
        let by_creator = facts.by_creator.unwrap_or(false);
        let is_private = self.constitution.is_private();
        let judged = self.history.judge_version(checked, by_creator, is_private);

        if let Ok((as_seen, among_valid)) =
            self.history.member_status_at(&checked.root, version.seen())
        {
            facts.author_as_seen = Some(as_seen);
            facts.author_among_valid = Some(among_valid);
            let struck = self.history.struck_in_view(version.seen());
            facts.seen_but_struck = self.change_refs(&struck);
        }
        facts.missing = self.change_refs(&judged.missing);
        facts.withdrawn_by = judged.withdrawn_by.map(|by| self.change_ref(&by));

        let first = first.map_or_else(FirstVersion::default, |first| (&first.version).into());
        let violation = if judged.missing.is_empty() {
            self.check_definition(checked, first, judged.verdict, facts)
        } else {
            None
        };
        violation.unwrap_or_else(|| Self::from_history(&judged))
    }

    fn from_history(judged: &history::VerdictDetails) -> VerdictDetails {
        VerdictDetails {
            verdict: match judged.verdict {
                history::Verdict::Stands => Verdict::Stands,
                history::Verdict::Withdrawn => Verdict::Withdrawn,
                history::Verdict::Refused => Verdict::Refused,
                history::Verdict::NotYet => Verdict::NotYet,
            },
            step: SpecStep::part_03(&judged.step.to_string()),
            reason: judged.reason,
            rule: describe_step(judged.step).to_owned(),
        }
    }

    fn body_facts(&self, version: &Version) -> BodyFacts {
        match Body::without_keys(version, self.constitution.is_private()) {
            Body::Readable(Some(_)) => BodyFacts::Readable,
            Body::Readable(None) => BodyFacts::None,
            Body::Sealed => BodyFacts::Sealed,
            Body::Stub => BodyFacts::Missing,
        }
    }
}

/// The command that a version invokes. `None` in `sys.*`, which requires no command.
fn required_command(version: &Version) -> Option<&'static str> {
    match (has_rules(version.collection()), version.deleted()) {
        (false, _) => None,
        (true, true) => Some(RECORD_DELETE),
        (true, false) => Some(RECORD_WRITE),
    }
}
