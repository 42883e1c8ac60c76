//! Judges a version outside the access collections, as a peer without keys does (02 §9.4 B).
//!
//! Call [`History::judge_version`] and then, unless changes are missing, [`check_definition`].

use minca_record::definition::DefinitionStatus;
use minca_record::rules::{BodyAccess, FirstVersion, RuleError, check_final, check_rules};
use minca_record::version::VerifiedVersion;

use super::judge::{Body, Record, RecordInvocation, Verdict, VerdictDetails};
use crate::history::History;

/// Why [`check_definition`] did not pass.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DefinitionError {
    /// The version must be refused.
    #[error(transparent)]
    Rule(#[from] RuleError),
    /// Check again with the record's first version.
    #[error("the rule `fixed` needs the record's first version")]
    NeedsFirstVersion,
}

impl DefinitionError {
    /// The rule for which the version must be refused. `None` if the check must be repeated with
    /// the record's first version.
    pub fn violation(&self) -> Option<RuleError> {
        match self {
            DefinitionError::Rule(violation) => Some(*violation),
            DefinitionError::NeedsFirstVersion => None,
        }
    }
}

impl History {
    /// The steps that depend on the access history alone. `by_creator` is true if the version has
    /// the same root as its record's first version.
    pub fn judge_version(
        &mut self,
        checked: &VerifiedVersion,
        by_creator: bool,
        is_private: bool,
    ) -> VerdictDetails {
        let VerifiedVersion {
            version,
            author,
            root,
        } = checked;
        let body = Body::without_keys(version, is_private);
        let invocation =
            RecordInvocation::new(version.collection(), version.deleted(), by_creator, body);
        let record = Record {
            root,
            author,
            seen: version.seen(),
            collection: version.collection(),
            log_position: version.log().n,
            invocation: &invocation,
        };
        self.standing(&record, None)
    }
}

/// The steps that depend on the collection's definition as of the version's `seen`. An error takes
/// precedence over `verdict`, which is the history's. `first` is `None` if the record's first
/// version has not been read.
///
/// # Errors
/// [`DefinitionError`] if the version violates a rule, or a rule needs the record's first version.
pub fn check_definition(
    checked: &VerifiedVersion,
    verdict: Verdict,
    status: &DefinitionStatus,
    body_access: &BodyAccess,
    first: Option<FirstVersion<'_>>,
) -> Result<(), DefinitionError> {
    let version = &checked.version;
    status.check(version)?;
    let (Verdict::Stands | Verdict::Withdrawn, Some(definition)) = (verdict, status.definition())
    else {
        return Ok(());
    };
    check_final(Some(definition), version)?;
    let needs_first = definition.rules.fixed.is_some() && version.seq() > 0 && !version.deleted();
    if needs_first && first.is_none() {
        return Err(DefinitionError::NeedsFirstVersion);
    }
    let root = version.claimed_root().unwrap_or_default();
    let first = first.unwrap_or_default();
    Ok(check_rules(
        body_access,
        Some(definition),
        version,
        root,
        first,
    )?)
}
