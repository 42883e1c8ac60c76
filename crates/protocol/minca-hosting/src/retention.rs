//! Notices, which state when a service ends and when its data is deleted (08 §11.2). All times are
//! in Unix seconds.

use serde::{Deserialize, Serialize};

use crate::constants::{DAY, HOUR};

/// A UTC day has ended in every time zone this long after its start.
pub const STATED_DAY_SECONDS: u64 = 36 * HOUR;

/// Why a service ends. The first five causes concern all of a subscription's spaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Cause {
    /// The paid time and the grace period are used up.
    Lapsed,
    /// The account detached or closed its carry space.
    Left,
    /// The operator's allowlist excludes the subscriber.
    NotAllowed,
    /// The host closes down.
    Closed,
    /// A free account is not in use. Its spaces are served until they are deleted.
    Idle,
    /// The account's spaces exceed the free quota.
    Quota,
    /// A shared space exceeds the shared-space limit.
    SharedSpaceLimit,
    /// A space's access history has removed the account.
    Removed,
    /// The account deleted a space's pass.
    PassDeleted,
}

/// The end of a service, in the past or in the future.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Ending {
    /// The reason.
    pub cause: Cause,
    /// When the service ends or ended.
    pub at: u64,
}

/// The dates stated for all endings that have one cause and fall on one UTC day.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Notice {
    /// The reason.
    pub cause: Cause,
    /// When the service ends or ended.
    pub ends_at: u64,
    /// The start of the last UTC day on which the data is kept.
    pub delete_at: u64,
}

impl Cause {
    const NAMES: [(Cause, &'static str); 9] = [
        (Cause::Lapsed, "lapsed"),
        (Cause::Left, "left"),
        (Cause::NotAllowed, "notAllowed"),
        (Cause::Closed, "closed"),
        (Cause::Idle, "idle"),
        (Cause::Quota, "quota"),
        (Cause::SharedSpaceLimit, "sharedSpaceLimit"),
        (Cause::Removed, "removed"),
        (Cause::PassDeleted, "passDeleted"),
    ];

    /// The cause's name in a status and in the database.
    pub fn as_str(self) -> &'static str {
        Cause::NAMES[self as usize].1
    }

    /// The inverse of [`Cause::as_str`].
    pub fn parse(name: &str) -> Option<Cause> {
        let found = Cause::NAMES.iter().find(|(_, known)| *known == name);
        found.map(|(cause, _)| *cause)
    }

    /// Whether a payment into the subscription's own balance resumes the service.
    pub fn is_undone_by_payment(self) -> bool {
        matches!(self, Cause::Lapsed | Cause::Left | Cause::Quota)
    }

    /// Whether it ends the service of all of a subscription's spaces.
    pub fn affects_all_spaces(self) -> bool {
        self <= Cause::Idle
    }
}

impl Notice {
    /// Whether this is the notice for `ending`.
    pub fn covers(&self, ending: Ending) -> bool {
        self.cause == ending.cause && self.ends_at / DAY == ending.at / DAY
    }

    /// When the data may be deleted: once the stated day has ended in every time zone.
    pub fn due_at(&self) -> u64 {
        self.delete_at.saturating_add(STATED_DAY_SECONDS)
    }

    /// The earliest of the endings that it covers.
    pub fn ending(&self) -> Ending {
        Ending {
            cause: self.cause,
            at: self.ends_at,
        }
    }
}
