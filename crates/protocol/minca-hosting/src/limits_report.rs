//! A payer's use of its limits, and the warnings that follow from it. Statuses, mails and the admin
//! API all report these (08 §17.2).

use std::fmt;

use minca_record::json::{self, MAX_MESSAGE_DEPTH, Value};
use serde::{Deserialize, Serialize};

use crate::allowances::{Scope, Traffic};

/// A refusal is reported for this many seconds. Workers renew it while the device waits for room.
pub const REFUSAL_SECONDS: u64 = 180;

/// A payer's use of its limits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LimitsReport {
    /// `None` for a plan without a ceiling.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage: Option<StorageReport>,
    /// One entry for each kind of traffic and scope.
    pub traffic: Vec<Allowance>,
    /// The bytes per second that all slowed traffic shares.
    pub minimum_rate: u64,
}

/// The bytes that count toward a ceiling.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct StorageReport {
    /// The ceiling, including the size that a recently ended plan paid for.
    pub limit: u64,
    /// The current data of hosted spaces.
    pub used: u64,
    /// Data that the payer cannot free: retained spaces, and deleted or superseded data.
    pub retained: u64,
    /// Files that stored versions name, and that the host has not fetched for lack of room.
    pub waiting_files: u64,
    /// Whether one of the payer's writes has just been left unconfirmed for lack of room.
    pub is_full: bool,
}

/// One allowance and its use in about the last 30 days.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Allowance {
    /// What is counted, which gives the unit.
    pub kind: Traffic,
    /// Whose traffic is counted.
    pub scope: Scope,
    /// Includes slowed traffic, so it may exceed `limit`.
    pub used: u64,
    /// The amount from which traffic is slowed.
    pub limit: u64,
}

/// A limit that is reached or close. Its `Display` form states the effect, but no remedy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LimitWarning {
    /// Writes do not fit.
    Full,
    /// Three quarters of the ceiling are used.
    NearlyFull,
    /// Files are not fetched for lack of room.
    FilesWaiting,
    /// Data that the payer cannot free has filled the ceiling, so uploads are slowed.
    Retained,
    /// An allowance is used up.
    Slowed(Traffic, Scope),
    /// Four fifths of an allowance are used.
    NearlySlowed(Traffic, Scope),
}

impl LimitsReport {
    /// The `allowances` member of a status.
    pub fn to_json(&self) -> Value {
        let text = serde_json::json!(self).to_string();
        json::from_slice(text.as_bytes(), MAX_MESSAGE_DEPTH).unwrap_or(Value::Null)
    }

    /// The limits that are reached or close, storage first.
    pub fn warnings(&self) -> Vec<LimitWarning> {
        let mut warnings = Vec::new();
        if let Some(storage) = self.storage {
            let kept = storage.used.saturating_add(storage.retained);
            warnings.extend(match () {
                () if storage.is_full => Some(LimitWarning::Full),
                () if storage.is_nearly_full() => Some(LimitWarning::NearlyFull),
                () if kept >= storage.limit / 8 * 7 => Some(LimitWarning::Retained),
                () => None,
            });
            warnings.extend((storage.waiting_files > 0).then_some(LimitWarning::FilesWaiting));
        }
        for allowance in &self.traffic {
            let kind = allowance.kind;
            let scope = allowance.scope;
            // The margin keeps the hourly decay from ending the warning for a few seconds.
            if allowance.used >= allowance.limit / 100 * 99 {
                warnings.push(LimitWarning::Slowed(kind, scope));
            } else if allowance.used >= allowance.limit / 5 * 4 {
                warnings.push(LimitWarning::NearlySlowed(kind, scope));
            }
        }
        warnings
    }
}

impl StorageReport {
    /// Whether a large write may not fit.
    pub(crate) fn is_nearly_full(&self) -> bool {
        self.is_full || self.used >= self.limit / 4 * 3
    }
}

impl Allowance {
    /// Its name for subscribers, such as "downloads in personal spaces".
    pub fn name(&self) -> String {
        name(self.kind, self.scope)
    }
}

fn name(kind: Traffic, scope: Scope) -> String {
    let kind = match kind {
        Traffic::Egress => "downloads",
        Traffic::BucketWrites => "uploads",
    };
    let scope = match scope {
        Scope::Personal => "in personal spaces",
        Scope::Shared => "in shared spaces",
        Scope::Joined => "in joined spaces",
        Scope::Public => "by non-members of public spaces",
    };
    format!("{kind} {scope}")
}

impl LimitWarning {
    /// Whether the limit affects the service now.
    pub fn is_reached(self) -> bool {
        !matches!(
            self,
            LimitWarning::NearlyFull | LimitWarning::NearlySlowed(..)
        )
    }

    /// What the subscriber can do apart from paying, as a sentence without a full stop.
    pub fn remedy(self) -> &'static str {
        match self {
            LimitWarning::Full | LimitWarning::NearlyFull | LimitWarning::FilesWaiting => {
                "Delete data, or get more storage"
            }
            LimitWarning::Retained => "Wait until the host deletes that data, or get more storage",
            LimitWarning::Slowed(..) | LimitWarning::NearlySlowed(..) => {
                "A thirtieth of the used amount returns each day, and the host's operator can raise the allowance"
            }
        }
    }
}

impl fmt::Display for LimitWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            LimitWarning::Full => f.write_str(
                "Some changes or their files do not fit into the subscription's storage. They exist only on the device that made them.",
            ),
            LimitWarning::NearlyFull => f.write_str(
                "The subscription's storage ceiling is nearly used up. Changes that do not fit stay on the device that made them.",
            ),
            LimitWarning::FilesWaiting => f.write_str(
                "The host has no room for some files of stored records. Keep them on a device, from which the host fetches them as soon as there is room.",
            ),
            LimitWarning::Retained => f.write_str(
                "Deleted data that the host still keeps has filled the storage ceiling, so large uploads are slower.",
            ),
            LimitWarning::Slowed(kind, scope) => write!(
                f,
                "The allowance for {} is used up, so they are slower.",
                name(kind, scope)
            ),
            LimitWarning::NearlySlowed(kind, scope) => write!(
                f,
                "The allowance for {} is nearly used up. Beyond it, they are slower.",
                name(kind, scope)
            ),
        }
    }
}
