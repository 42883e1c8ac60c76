//! What the host answers, for people.

use std::fmt::Write;

use hosting::room::Fullness;
use hosting::subscription::SubscriptionId;
use indicatif::HumanBytes;

use super::amounts::{day, time};
use crate::admin::{
    AuditView, QuotaState, SpaceUsageView, SpaceView, SubscriptionDetails, SubscriptionView,
    SuspendedKind, SuspendedView, UsageView,
};
use api::hosting::SweepReport;

/// How an answer is told to people: one or more lines, without the last line break.
pub(super) trait Told {
    fn told(&self) -> String;
}

impl Told for SubscriptionView {
    fn told(&self) -> String {
        let (paid, quota) = (paid(self), quota(self.quota));
        format!("{}  {}, {paid}  {quota}", self.id, self.state)
    }
}

fn paid(subscription: &SubscriptionView) -> String {
    match subscription.paid_until {
        0 => "never paid".to_owned(),
        until => format!("paid until {}", day(until)),
    }
}

fn quota(bytes: Option<u64>) -> String {
    match bytes {
        Some(bytes) => format!("quota {}", HumanBytes(bytes)),
        None => "unlimited quota".to_owned(),
    }
}

impl Told for SubscriptionDetails {
    fn told(&self) -> String {
        let subscription = &self.subscription;
        let mut out = subscription.told();
        if subscription.has_custom_quota {
            out += " (custom)";
        }
        let _ = write!(out, "\nCreated:      {}", day(subscription.created_at));
        if let Some(account) = &subscription.account {
            let _ = write!(out, "\nAccount:      {account}");
        }
        if let Some(space) = &subscription.carry_space {
            let _ = write!(out, "\nCarry space:  {space}");
        }
        match &self.usage {
            Some(usage) => out += &usage_lines(usage, is_own(&subscription.id)),
            None if is_own(&subscription.id) => out += "\nThe space's pass has not been submitted.",
            None => out += "\nNo carry space is attached.",
        }
        out
    }
}

/// Whether a subscription is that of a space that pays for itself.
fn is_own(id: &str) -> bool {
    matches!(SubscriptionId::parse(id), Ok(SubscriptionId::Space(_)))
}

fn usage_lines(usage: &UsageView, is_own: bool) -> String {
    let (bytes, quota) = (HumanBytes(usage.bytes), quota(usage.quota));
    let mut out = format!("\nUsage:        {bytes}, {quota}");
    if !is_own {
        let _ = write!(
            out,
            " ({} in the carry space)",
            HumanBytes(usage.carry_space_bytes)
        );
    }
    if usage.is_suspended {
        let subject = if is_own { "space" } else { "account" };
        let _ = write!(
            out,
            "\nThe {subject} is suspended, so this subscription hosts nothing."
        );
    }
    if usage.is_full && !is_own {
        out += "\nThe subscription is full: new spaces are not accepted.";
    }
    if Fullness::of(usage.quota, usage.bytes) > Fullness::HasRoom {
        out +=
            "\nFile uploads are paused, except in spaces that another subscription has quota for.";
    }
    for space in &usage.spaces {
        let _ = write!(out, "\n  {}", space_line(space));
    }
    out
}

fn space_line(space: &SpaceUsageView) -> String {
    let state = match space.state {
        QuotaState::Hosted => "hosted",
        QuotaState::Frozen => "frozen: usage is far above the quota",
        QuotaState::QuotaReached => "waiting: the storage quota is used up",
        QuotaState::SpaceLimitReached => "waiting: the limit on spaces is reached",
    };
    format!("{}  {}  {state}", space.space, HumanBytes(space.bytes))
}

impl Told for SpaceView {
    fn told(&self) -> String {
        let mut out = match self.is_hosted {
            true => format!("{}  hosted", self.space),
            false => format!("{}  not hosted", self.space),
        };
        if self.is_suspended {
            out += "\n  Suspended by the operator.";
        }
        if self.added_by_operator {
            out += "\n  Added by the operator.";
        }
        for reference in &self.references {
            let relation = match reference.is_carry_space {
                true => "Carry space of subscription",
                false if is_own(&reference.subscription) => "Paid for by its own subscription",
                false => "Named by a pass of subscription",
            };
            let waiting = match reference.is_waiting_for_quota {
                true => " (waiting for quota)",
                false => "",
            };
            let _ = write!(out, "\n  {relation} {}{waiting}.", reference.subscription);
        }
        if !self.added_by_operator && self.references.is_empty() {
            out += "\n  No subscription references it.";
        }
        if self.is_frozen {
            out += "\n  Frozen: it accepts only `sys.*` records.";
        }
        if self.files_paused {
            out += "\n  File uploads are paused: every referencing subscription is at its quota.";
        }
        if let Some(at) = self.delete_at {
            let _ = write!(out, "\n  Its data will be deleted after {}.", time(at));
        }
        out
    }
}

impl Told for SuspendedView {
    fn told(&self) -> String {
        let kind = match self.kind {
            SuspendedKind::Account => "account",
            SuspendedKind::Space => "space",
            SuspendedKind::Address => "address",
        };
        format!("{kind}  {}", self.id)
    }
}

impl Told for SweepReport {
    fn told(&self) -> String {
        if !self.ran {
            return "Sweep skipped: a restore or unprocessed passes are pending, or the host and \
                 database clocks differ by more than a minute."
                .to_owned();
        }
        format!(
            "Subscriptions deleted: {}\nSubscriptions detached: {}\nUnreferenced restored \
             spaces released: {}",
            self.deleted_subscriptions, self.detached_subscriptions, self.released_spaces
        )
    }
}

impl Told for AuditView {
    fn told(&self) -> String {
        let mut out = format!("{}  {}", time(self.started_at), self.operation);
        for part in [&self.target, &self.detail].into_iter().flatten() {
            let _ = write!(out, " {part}");
        }
        match (&self.error, self.ended_at) {
            (Some(error), _) => {
                let _ = write!(out, "  failed: {error}");
            }
            (None, Some(_)) => out += "  ok",
            (None, None) => out += "  unfinished",
        }
        out
    }
}
