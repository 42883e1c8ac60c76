//! What a payer's allowances count (08 §17.2).

use serde::{Deserialize, Serialize};

/// What an allowance counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Traffic {
    /// Bytes sent to devices.
    Egress,
    /// Requests that write to the bucket.
    BucketWrites,
}

/// Whose traffic an allowance counts. Each scope has its own allowances, so that other people
/// cannot use up those of the payer's personal spaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Scope {
    /// The account's own devices, in private spaces that never had another member.
    Personal,
    /// All other members and holders of the read key, in spaces that the account founded.
    Shared,
    /// The same, in spaces that another account founded.
    Joined,
    /// Non-members in public spaces.
    Public,
}

impl Traffic {
    /// In the order of their declaration.
    pub const ALL: [Traffic; 2] = [Traffic::Egress, Traffic::BucketWrites];
}

impl Scope {
    /// In the order of their declaration.
    pub const ALL: [Scope; 4] = [Scope::Personal, Scope::Shared, Scope::Joined, Scope::Public];
}
