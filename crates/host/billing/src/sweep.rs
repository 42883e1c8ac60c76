//! Decides what is removed once a subscription's notices are due (08 §8.3, §11.2). All times are in
//! Unix seconds.

use minca_hosting::retention::Cause;
use minca_hosting::subscription::{State, SubscriptionId};
use minca_record::content_id::ContentId;

use crate::customer::Customer;
use crate::policy::Policy;
use crate::review::Reviewed;
use crate::subscription::Subscription;
use crate::time::Clocks;
use crate::usage::Usage;

/// What has come due for a subscription that was just reviewed.
#[derive(Debug)]
pub struct Due {
    /// Whether the service has really ended, and the notice about that is due. A notice alone may
    /// only have predicted the end.
    pub has_ended: bool,
    is_idle: bool,
    is_expired: bool,
    is_lapsed: bool,
    spaces: Vec<ContentId>,
}

/// What the sweep removes.
#[derive(Debug, PartialEq, Eq)]
pub enum Removal {
    /// The subscription, with its references to any data. Its ledger stays.
    Subscription,
    /// The carry space or the pass. See [`Subscription::remove_data`].
    Data,
    /// The references to these spaces.
    Spaces(Vec<ContentId>),
}

impl Due {
    /// What is due at the time that has certainly passed.
    pub fn of(reviewed: &Reviewed, policy: &Policy, clocks: Clocks) -> Due {
        let key = &reviewed.subscription;
        let now = clocks.passed();
        let due = || {
            key.lifecycle
                .retention
                .notices()
                .filter(|notice| notice.due_at() <= now)
        };
        let is_due = |ending| due().any(|notice| notice.covers(ending));
        let released = reviewed
            .usage
            .retained()
            .filter(|(_, ending)| is_due(*ending));
        Due {
            has_ended: key.lifecycle.ending().is_some_and(is_due),
            is_idle: due().any(|notice| notice.cause == Cause::Idle),
            is_expired: reviewed.expires_at.is_some_and(|at| at <= now),
            is_lapsed: key.state(policy, now) == State::Lapsed,
            spaces: released.map(|(space, _)| space).collect(),
        }
    }

    /// Whether the monthly payments must be cancelled before the removal.
    pub fn ends_payments(&self) -> bool {
        self.is_expired || self.is_idle || self.has_ended
    }

    /// What to remove, if anything. The row stays while a monthly payment `is_running`, so that the
    /// host can cancel that later.
    pub fn removal(self, is_running: bool) -> Option<Removal> {
        if !is_running && (self.is_expired || self.is_idle || (self.has_ended && self.is_lapsed)) {
            Some(Removal::Subscription)
        } else if self.has_ended || self.is_idle {
            Some(Removal::Data)
        } else {
            (!self.spaces.is_empty()).then_some(Removal::Spaces(self.spaces))
        }
    }
}

impl Subscription {
    /// Detaches the data that `usage` describes, because its notice has come due.
    pub fn remove_data(&mut self, usage: &Usage, clocks: Clocks) {
        if let Some(carry) = &self.carry {
            // Other members may keep some of these spaces on the host. If the account returns, they
            // must not count as new to it.
            self.lifecycle
                .remember_spaces(&carry.account, usage, clocks.now);
        }
        self.detach();
        self.lifecycle.deleted_at = clocks.passed();
    }
}

impl Customer<'_> {
    /// Whether the lapsed `key` must be kept, because a payment to another key can still bring both
    /// back. An app that held a deleted key would then close their carry space. `is_paying` says
    /// whether a payment postpones the due deletion of such a key.
    pub fn keeps(
        &self,
        key: &Subscription,
        is_paying: impl Fn(&Subscription) -> bool,
        clocks: Clocks,
    ) -> bool {
        let lapse = |key: &Subscription| {
            key.lifecycle
                .ending()
                .filter(|ending| ending.cause == Cause::Lapsed)
        };
        let can_return = |other: &Subscription| {
            let notice =
                lapse(other).and_then(|ending| other.lifecycle.retention.notice_for(ending));
            notice.is_some_and(|notice| notice.due_at() > clocks.passed() || is_paying(other))
        };
        lapse(key).is_some() && self.others(key.id).any(can_return)
    }

    /// When the spaces that the key `id` releases may be deleted. Another key may have been promised a
    /// later date.
    pub fn release_date(&self, id: SubscriptionId, clocks: Clocks) -> u64 {
        let dates = self
            .others(id)
            .map(|other| other.lifecycle.retention.kept_until());
        dates.fold(clocks.passed(), u64::max)
    }
}
