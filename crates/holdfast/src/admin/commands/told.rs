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
        Some(bytes) => format!("up to {}", HumanBytes(bytes)),
        None => "no quota".to_owned(),
    }
}

impl Told for SubscriptionDetails {
    fn told(&self) -> String {
        let subscription = &self.subscription;
        let mut out = subscription.told();
        if subscription.has_own_quota {
            out += ", set for it alone";
        }
        let _ = write!(out, "\nMade on {}.", day(subscription.since));
        if let Some(account) = &subscription.account {
            let _ = write!(out, "\nAccount:      {account}");
        }
        if let Some(space) = &subscription.carry_space {
            let _ = write!(out, "\nCarry space:  {space}");
        }
        match &self.room {
            Some(room) => out += &room_lines(room, is_own(&subscription.id)),
            None if is_own(&subscription.id) => out += "\nIts pass wasn't handed over.",
            None => out += "\nNo carry space is attached.",
        }
        out
    }
}

/// Whether a subscription is that of a space that pays for itself.
fn is_own(id: &str) -> bool {
    matches!(SubscriptionId::parse(id), Ok(SubscriptionId::Space(_)))
}

fn room_lines(room: &UsageView, is_own: bool) -> String {
    let mut out = String::new();
    if room.is_suspended {
        let who = if is_own { "space" } else { "account" };
        let _ = write!(out, "\nThe {who} is suspended: nothing is held for it.");
    }
    let (bytes, quota) = (HumanBytes(room.bytes), quota(room.quota));
    let _ = match is_own {
        true => write!(out, "\nTakes {bytes}; {quota}."),
        false => {
            let carry_space = HumanBytes(room.carry_space_bytes);
            write!(
                out,
                "\nTakes {bytes}, {carry_space} in the carry space; {quota}."
            )
        }
    };
    if room.is_full && !is_own {
        out += " No further space is taken in.";
    }
    if Fullness::of(room.quota, room.bytes) > Fullness::HasRoom {
        out += " Files wait, but for spaces that others with room ask for.";
    }
    for space in &room.spaces {
        let _ = write!(out, "\n  {}", passed(space));
    }
    out
}

fn passed(space: &SpaceUsageView) -> String {
    let standing = match space.standing {
        QuotaState::Carried => "carried",
        QuotaState::Frozen => "frozen: the subscription takes far more than it may",
        QuotaState::WaitsForBytes => "waits: the subscription takes all it may",
        QuotaState::WaitsForPlace => "waits: the subscription has as many spaces as it may",
    };
    format!("{}  {}  {standing}", space.space, HumanBytes(space.bytes))
}

impl Told for SpaceView {
    fn told(&self) -> String {
        let mut out = match self.is_held {
            true => format!("{}  held", self.space),
            false => format!("{}  not held", self.space),
        };
        if self.is_suspended {
            out += "\n  The operator suspended it.";
        }
        if self.by_operator {
            out += "\n  The operator has it held.";
        }
        for asking in &self.asked {
            let why = match asking.is_carry_space {
                true => "has it attached as its carry space",
                false if is_own(&asking.subscription) => "pays for it, and has its pass",
                false => "has a pass that names it",
            };
            let waits = if asking.waits { ", and no room" } else { "" };
            let _ = write!(out, "\n  {} {why}{waits}.", asking.subscription);
        }
        if !self.by_operator && self.asked.is_empty() {
            out += "\n  Nobody asks for it.";
        }
        if self.is_frozen {
            out += "\n  It is frozen: it takes in nothing but its own records.";
        }
        if self.do_files_wait {
            out += "\n  Its files wait: nobody who asks for it has room.";
        }
        if let Some(at) = self.delete_at {
            let _ = write!(
                out,
                "\n  What is stored of it is deleted from {} on.",
                time(at)
            );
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
            return "Nothing was swept: not all is read back from the bucket yet, or the clocks of \
                    the host and its database differ by more than a minute."
                .to_owned();
        }
        format!(
            "Subscriptions forgotten: {}; kept without their carry space: {}. Spaces that nobody \
             asked for since a restore: {}.",
            self.forgotten, self.detached, self.unexplained
        )
    }
}

impl Told for AuditView {
    fn told(&self) -> String {
        let mut out = format!("{}  {}", time(self.at), self.call);
        for part in [&self.about, &self.detail].into_iter().flatten() {
            let _ = write!(out, " {part}");
        }
        match (&self.error, self.ended_at) {
            (Some(error), _) => {
                let _ = write!(out, "  not done: {error}");
            }
            (None, Some(_)) => out += "  done",
            (None, None) => out += "  not ended",
        }
        out
    }
}
