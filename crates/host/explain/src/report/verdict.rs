//! Verdicts, and the protocol steps that produce them.

use std::fmt;

use minca_access::history::{Refusal as ChangeRefusal, Step};
use minca_record::version::VersionError;

/// The outcome of judging a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Verdict {
    /// An access change that takes effect.
    Applied,
    /// A version outside the access collections that takes effect.
    Stands,
    /// An access change that was allowed but has no effect.
    Struck,
    /// A version that is stored but has no effect.
    Withdrawn,
    /// The version is malformed, or its writer lacked permission.
    Refused,
    /// An access change whose `seen` names a missing or waiting change.
    Waiting,
    /// The version cannot be judged until more data arrives.
    NotYet,
    /// A version of an access collection that yields no event.
    NoEvent,
}

impl Verdict {
    /// The name used in text and JSON output.
    pub fn as_str(self) -> &'static str {
        match self {
            Verdict::Applied => "applied",
            Verdict::Stands => "stands",
            Verdict::Struck => "struck",
            Verdict::Withdrawn => "withdrawn",
            Verdict::Refused => "refused",
            Verdict::Waiting => "waiting",
            Verdict::NotYet => "not-yet",
            Verdict::NoEvent => "no-event",
        }
    }
}

/// A reference to a step in the protocol specification.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SpecStep {
    /// The part, `02` or `03`.
    pub part: &'static str,
    /// The section and step, such as `5.1.4`.
    pub number: String,
}

impl SpecStep {
    pub(crate) fn part_03(number: &str) -> SpecStep {
        SpecStep {
            part: "03",
            number: number.to_owned(),
        }
    }

    pub(crate) fn part_02(number: &str) -> SpecStep {
        SpecStep {
            part: "02",
            number: number.to_owned(),
        }
    }
}

impl fmt::Display for SpecStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} §{}", self.part, self.number)
    }
}

/// A verdict and its grounds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerdictDetails {
    /// The verdict.
    pub verdict: Verdict,
    /// The protocol step that produced the verdict.
    pub step: SpecStep,
    /// A machine-readable reason code, if there is one.
    pub reason: Option<&'static str>,
    /// A human-readable statement of the rule that applied.
    pub rule: String,
}

/// The verdict on a version that fails one of steps 1 to 6 of 02 §9.
pub(crate) fn refusal_verdict(refusal: &VersionError) -> VerdictDetails {
    VerdictDetails {
        verdict: Verdict::Refused,
        step: validation_step(refusal.step()),
        reason: Some(refusal.reason()),
        rule: refusal.to_string(),
    }
}

/// Formats a row of the table in 02 §9 as "9 step N", because §9 has subsections with the same
/// numbers.
pub(crate) fn validation_step(number: &str) -> SpecStep {
    SpecStep::part_02(&number.replacen("9.", "9 step ", 1))
}

/// Describes the rule at a step of 03 §5.1 or §5.2.
pub(crate) fn describe_step(step: Step) -> &'static str {
    match step {
        Step::Standing(5) | Step::Judge(1) => {
            "some access changes that the writer had seen are missing, so the version cannot \
             be judged yet"
        }
        Step::Standing(7) | Step::Judge(3) => {
            "in its own view, the author was not a member or had no role that grants the \
             command with these arguments"
        }
        Step::Standing(8) => {
            "the version is a stub and a grant's policy reads the body, so it is judged when \
             the whole version arrives"
        }
        Step::Judge(2) => {
            "the signing key was revoked, or its line provably forks at or before this \
             version, and no cutoff covers the version"
        }
        Step::Judge(4) => {
            "a change that the writer had not seen removed the author's access, and no cutoff \
             covers the version"
        }
        Step::Judge(5) => {
            "the version depends on a struck change: the author lacks permission when struck \
             changes are ignored"
        }
        Step::Judge(6) => {
            "the author had permission in its own view, even with struck changes ignored, and \
             no change that it had not seen removes that permission without a cutoff that \
             covers the version"
        }
        Step::Judge(_) | Step::Standing(_) => "this step does not withdraw versions",
    }
}

/// Describes a refusal under the grant rule (03 §4.5).
pub(crate) fn describe_refusal(refusal: ChangeRefusal) -> String {
    format!("in its author's view: {refusal}")
}
