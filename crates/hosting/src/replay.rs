//! Requests that come a second time (08 §5.3).

use crate::call::Call;
use crate::request::SignedRequest;

/// How long an accepted request is remembered after it was signed, in seconds: as long as it could
/// come again, with clocks that differ by as much as they may.
pub const REMEMBERED_SECONDS: u64 = 600;

/// What is known of an earlier request of the same text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Remembered {
    /// There was none.
    New,
    /// It was accepted before.
    Before,
    /// Nobody can tell now.
    Unknown,
}

/// What to do with a signed request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Repeat {
    /// It changes nothing: answer it, however often it comes.
    Answer,
    /// Do as it asks, and in the same transaction remember its key.
    Do {
        /// When its key may be forgotten, in seconds since 1970.
        remember_until: u64,
    },
    /// Change nothing and answer with the subscription's status: a proxy sent it again.
    AnswerStatus,
    /// Refuse with this HTTP status.
    Refuse(u16),
}

impl Repeat {
    /// Decides about a request whose signature held.
    pub fn of(call: Call, request: &SignedRequest, remembered: Remembered) -> Repeat {
        let has_no_effect_twice = match call {
            Call::Status => return Repeat::Answer,
            Call::Attach | Call::Detach => true,
            Call::Pay | Call::Remind => false,
        };
        match remembered {
            Remembered::New => Repeat::Do {
                remember_until: request.at.saturating_add(REMEMBERED_SECONDS),
            },
            Remembered::Before if has_no_effect_twice => Repeat::AnswerStatus,
            Remembered::Before => Repeat::Refuse(409),
            Remembered::Unknown => Repeat::Refuse(503),
        }
    }
}
