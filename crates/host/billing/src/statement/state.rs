//! Whether a subscription's data is hosted and, if not, why.

use minca_hosting::retention::{Cause, Notice};
use minca_hosting::subscription::State;

use crate::policy::Policy;
use crate::subscription::Subscription;

/// Whether a subscription's data is hosted and, if not, why. The protocol's [`State`] concerns only
/// payment, and stays active during a suspension or after the account has left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServiceState {
    /// It is paid or free, and the host has taken nothing offline.
    Active,
    /// It is in service, but the host has taken some of its spaces offline.
    PartlyOffline,
    /// It is in service on credit.
    Grace,
    /// It is not paid for.
    Lapsed,
    /// The account has left the host.
    Left,
    /// The host no longer admits it, or its time offline is not paid for.
    Stopped,
    /// The operator has suspended it or its account.
    Suspended,
    /// It was never paid for and has never stored anything, as after an abandoned checkout.
    Unused,
    /// Its data was deleted or erased. Only its balance remains.
    Deleted,
}

impl ServiceState {
    /// Every state.
    pub const ALL: [ServiceState; 9] = [
        ServiceState::Active,
        ServiceState::PartlyOffline,
        ServiceState::Grace,
        ServiceState::Lapsed,
        ServiceState::Left,
        ServiceState::Stopped,
        ServiceState::Suspended,
        ServiceState::Unused,
        ServiceState::Deleted,
    ];

    pub(super) fn of(
        subscription: &Subscription,
        kept_by_others: &[Notice],
        policy: &Policy,
        now: u64,
    ) -> ServiceState {
        let lifecycle = &subscription.lifecycle;
        // An idle account is served until its deletion, and a deleted pass is the user's choice.
        let is_offline = |notice: Notice| {
            notice.ends_at <= now
                && !matches!(notice.cause, Cause::Idle | Cause::PassDeleted)
                && !kept_by_others.contains(&notice)
        };
        match (lifecycle.ending(), subscription.state(policy, now)) {
            _ if lifecycle.is_on_hold() => ServiceState::Suspended,
            _ if subscription.data_deleted_at().is_some() => ServiceState::Deleted,
            _ if subscription.is_unused() => ServiceState::Unused,
            (Some(ending), _) if ending.cause == Cause::Left => ServiceState::Left,
            (_, State::Lapsed | State::None) => ServiceState::Lapsed,
            (Some(_), _) => ServiceState::Stopped,
            (None, State::Grace) => ServiceState::Grace,
            _ if lifecycle.retention.notices().any(is_offline) => ServiceState::PartlyOffline,
            _ => ServiceState::Active,
        }
    }

    /// The state's name in pages, lists and exports.
    pub fn as_str(self) -> &'static str {
        match self {
            ServiceState::Active => "active",
            ServiceState::PartlyOffline => "partly-offline",
            ServiceState::Grace => "grace",
            ServiceState::Lapsed => "lapsed",
            ServiceState::Left => "left",
            ServiceState::Stopped => "stopped",
            ServiceState::Suspended => "suspended",
            ServiceState::Unused => "unused",
            ServiceState::Deleted => "deleted",
        }
    }

    /// The inverse of [`ServiceState::as_str`].
    pub fn parse(name: &str) -> Option<ServiceState> {
        ServiceState::ALL
            .into_iter()
            .find(|state| state.as_str() == name)
    }
}
