//! Verdicts, and the steps of the protocol that give them.

use std::fmt;

use minca_access::history::{Refusal as ChangeRefusal, Step};
use minca_record::version::Refusal;

/// What a version comes to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Verdict {
    /// An access change that counts.
    Applied,
    /// An ordinary version that counts.
    Stands,
    /// An access change that was allowed, and doesn't count.
    Struck,
    /// Stored, and counts for nothing.
    Withdrawn,
    /// Its writer might not, or it is malformed.
    Refused,
    /// An access change whose `seen` isn't known.
    Waiting,
    /// Nobody can say yet.
    NotYet,
    /// A version of an access collection that says no change.
    NoEvent,
}

impl Verdict {
    /// The word for it.
    pub fn word(self) -> &'static str {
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

/// A step of the protocol's text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WhichStep {
    /// The part, `02` or `03`.
    pub part: &'static str,
    /// Section and step, as `5.1.4`.
    pub number: String,
}

impl WhichStep {
    pub(super) fn of_03(number: &str) -> WhichStep {
        WhichStep {
            part: "03",
            number: number.to_owned(),
        }
    }

    pub(super) fn of_02(number: &str) -> WhichStep {
        WhichStep {
            part: "02",
            number: number.to_owned(),
        }
    }
}

impl fmt::Display for WhichStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} §{}", self.part, self.number)
    }
}

/// A verdict with the step that gave it, and the rule there in words.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Ruling {
    pub(super) verdict: Verdict,
    pub(super) step: WhichStep,
    /// The word for it that programs branch on, where there is one.
    pub(super) reason: Option<&'static str>,
    pub(super) rule: String,
}

/// One of steps 1 to 6 of 02 §9 failed.
pub(super) fn of_refusal(refusal: &Refusal) -> Ruling {
    let step = match refusal {
        Refusal::Shape(_) => "9.1",
        Refusal::WrongSpace => "9.2",
        Refusal::RetainedStub => "9.3",
        Refusal::IdMismatch
        | Refusal::AuthorNotAKey
        | Refusal::SignatureInvalid
        | Refusal::BodyMismatch => "9.4",
        Refusal::Note(_) | Refusal::NoteTime | Refusal::NoteScope | Refusal::NotForAccount => "9.5",
        Refusal::KeyOwner => "9.6",
    };
    Ruling {
        verdict: Verdict::Refused,
        step: step_of_judging(step),
        reason: Some(refusal.reason()),
        rule: refusal.to_string(),
    }
}

/// A step of the table in 02 §9, which has sections of the same numbers.
pub(super) fn step_of_judging(number: &str) -> WhichStep {
    WhichStep::of_02(&number.replacen("9.", "9 step ", 1))
}

/// The words for a verdict of 03 §5.1 or §5.2.
pub(super) fn rule_of(step: Step) -> &'static str {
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

/// The words for a change refused by the grant rule (03 §4.5).
pub(super) fn rule_of_refusal(refusal: ChangeRefusal) -> String {
    format!("in its author's view: {refusal}")
}
