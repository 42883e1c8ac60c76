//! A subscription's standing: its state, what goes offline or is deleted, and what it owes. Every
//! page, list and export renders this value. Times are in Unix seconds.

use super::policy::Policy;
use super::retention::{Cause, Notice};
use super::status::StatedNotice;
use super::{State, Subscription};
use crate::billing::Money;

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
}

/// What a subscriber and the operator are told about a subscription.
#[derive(Clone, Debug)]
pub struct Standing {
    /// Its state.
    pub state: ServiceState,
    /// What goes offline and when it is deleted.
    pub notices: Vec<StatedNotice>,
    /// The overdraft, or zero.
    pub debt: Money,
    /// The payment that brings offline data back on any day until its deletion, if one is needed.
    pub amount_due: Option<Money>,
}

impl ServiceState {
    /// Every state.
    pub const ALL: [ServiceState; 7] = [
        ServiceState::Active,
        ServiceState::PartlyOffline,
        ServiceState::Grace,
        ServiceState::Lapsed,
        ServiceState::Left,
        ServiceState::Stopped,
        ServiceState::Suspended,
    ];

    /// The state of `subscription` at `now`.
    pub fn of(subscription: &Subscription, policy: &Policy, now: u64) -> ServiceState {
        let lifecycle = &subscription.lifecycle;
        // An idle account is served until its deletion, and a deleted pass is the user's choice.
        let is_offline = |notice: Notice| {
            notice.ends_at <= now && !matches!(notice.cause, Cause::Idle | Cause::PassDeleted)
        };
        match (lifecycle.ending(), subscription.state(policy, now)) {
            _ if lifecycle.is_on_hold() => ServiceState::Suspended,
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
        }
    }

    /// The inverse of [`ServiceState::as_str`].
    pub fn parse(name: &str) -> Option<ServiceState> {
        ServiceState::ALL
            .into_iter()
            .find(|state| state.as_str() == name)
    }
}

impl Standing {
    /// When the first data goes or went offline. An idle account stays online until its deletion.
    pub fn offline_at(&self) -> Option<u64> {
        let times = self.notices.iter().map(|stated| match stated.notice.cause {
            Cause::Idle => stated.notice.delete_at,
            _ => stated.notice.ends_at,
        });
        times.min()
    }

    /// The earliest deletion date.
    pub fn delete_at(&self) -> Option<u64> {
        self.notices
            .iter()
            .map(|stated| stated.notice.delete_at)
            .min()
    }

    /// The payment that brings offline data back or, if none is offline, the debt.
    pub fn owed(&self) -> Money {
        self.amount_due.unwrap_or(self.debt)
    }
}
