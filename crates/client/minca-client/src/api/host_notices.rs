//! Fetches the hosts' dated notices, and finds out why a host refuses a space (08 §11.2).
//!
//! A failed request is ignored: the sync itself reports an unreachable host.

use std::fmt;
use std::time::{Duration, Instant};

use clock::UnixTime;
use minca_hosting::billing::Money;
use minca_hosting::limits_report::LimitWarning;
use minca_hosting::retention;
use minca_hosting::retention::Cause;
use minca_hosting::status::{OverSpace, QuotaNotice, StatedNotice, Status};
use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::url::NodeUrl;
use units::format_date;

use super::addresses::AddressBook;
use super::shared::Shared;
use super::{ClientError, Notice, Result};
use crate::folder::entry::{Purpose, SpaceEntry, is_same_node};
use crate::hosts::api::HostClient;
use crate::hosts::memberships;
use crate::memory_host;

/// A process that keeps running repeats an unchanged notice after this long.
const REPEAT_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// Shorter than a call's usual timeout, because the sync waits for the request.
const TIMEOUT: Duration = Duration::from_secs(12);

/// A warning from a host. Its `Display` form states the cause and the dates, but no remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostNotice {
    /// The host's URL.
    pub origin: String,
    /// The space, if the warning is from that space's own status instead of the account's.
    pub space: Option<ContentId>,
    /// The content.
    pub warning: Warning,
}

/// The content of a [`HostNotice`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Warning {
    /// A service ends or has ended, and its deletion date is set.
    Ending(StatedNotice),
    /// A space is over the shared-space limit, and no deletion date is known.
    OverLimit(OverSpace),
    /// The account is over the free quota, and no deletion date is set.
    OverQuota(QuotaNotice),
    /// The account is within the free quota again, while the notice for exceeding it still runs.
    BackWithinQuota(QuotaNotice),
    /// The operator has suspended the account.
    Suspended,
    /// The operator has taken this space down.
    TakenDown(ContentId),
    /// The subscription is at or near one of its limits.
    Limit(LimitWarning),
    /// This payment brings the subscription's offline data back.
    AmountDue(Money),
    /// This payment brings back offline spaces that the subscription did not host before.
    Offer(Money, Vec<ContentId>),
    /// The retention of all the subscription's data ended at this time, in Unix seconds.
    Deleted(u64),
}

impl HostNotice {
    /// The warnings in a status from the host at `origin`.
    pub fn all(origin: &str, status: &Status) -> Vec<HostNotice> {
        let mut warnings: Vec<_> = status
            .notices
            .iter()
            .cloned()
            .map(Warning::Ending)
            .collect();
        let has_notice = |cause| status.notices.iter().any(|each| each.notice.cause == cause);
        let is_listed = |space| {
            status
                .notices
                .iter()
                .any(|each| each.spaces.contains(space))
        };
        let is_self_funded =
            matches!(status.subscription, SubscriptionId::Space(_)) && status.is_carrying;
        let over = status
            .over
            .iter()
            .filter(|over| !is_listed(&over.space) && !is_self_funded);
        warnings.extend(over.copied().map(Warning::OverLimit));
        let full = status
            .full
            .filter(|_| status.plan.is_some() && !has_notice(Cause::Quota));
        let is_within_quota = status.bytes.is_some() && status.bytes < status.quota;
        warnings.extend(full.and_then(|notice| {
            if is_within_quota {
                (notice.until > status.at).then_some(Warning::BackWithinQuota(notice))
            } else {
                Some(Warning::OverQuota(notice))
            }
        }));
        let has_data = status.is_carrying || !status.notices.is_empty() || status.offline.is_some();
        let quote = status.quote.clone();
        warnings.extend(
            quote
                .amount_due
                .filter(|_| has_data)
                .map(Warning::AmountDue),
        );
        warnings.extend(
            quote
                .offer
                .map(|(amount, spaces)| Warning::Offer(amount, spaces)),
        );
        let is_account = matches!(status.subscription, SubscriptionId::Account(_));
        warnings.extend(
            status
                .deleted_at
                .filter(|_| is_account)
                .map(Warning::Deleted),
        );
        warnings.extend(status.is_suspended.then_some(Warning::Suspended));
        warnings.extend(status.taken_down.iter().copied().map(Warning::TakenDown));
        let limits = status
            .allowances
            .iter()
            .flat_map(|report| report.warnings());
        warnings.extend(limits.map(Warning::Limit));
        let notice = |warning| HostNotice {
            origin: origin.to_owned(),
            space: match status.subscription {
                SubscriptionId::Space(space) => Some(space),
                SubscriptionId::Account(_) => None,
            },
            warning,
        };
        warnings.into_iter().map(notice).collect()
    }
}

impl fmt::Display for HostNotice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let now = UnixTime::now().seconds();
        match &self.warning {
            Warning::Ending(StatedNotice { notice, spaces }) => {
                f.write_str(&describe(notice))?;
                let spaces = spaces.iter().chain(&self.space).map(ToString::to_string);
                match &*spaces.collect::<Vec<_>>().join(", ") {
                    "" => Ok(()),
                    list => write!(f, " This concerns {list}."),
                }
            }
            Warning::OverLimit(OverSpace { space, until, .. }) => write!(
                f,
                "The space {space} is over the limit for shared spaces, so its free hosting {} on {}.",
                if *until > now { "ends" } else { "ended" },
                format_date(*until)
            ),
            Warning::OverQuota(notice) if notice.until > now => write!(
                f,
                "The account is over the free quota. New spaces wait, and from {} the largest go offline.",
                format_date(notice.until)
            ),
            Warning::OverQuota(_) => f.write_str(
                "The account's spaces do not fit into the free quota, so some of them are not hosted.",
            ),
            Warning::BackWithinQuota(notice) => write!(
                f,
                "The account is within the free quota again. If it exceeds the quota once more, its largest spaces can go offline from {}.",
                format_date(notice.until)
            ),
            Warning::Limit(limit) => limit.fmt(f),
            Warning::AmountDue(amount) => write!(
                f,
                "A payment of at least ${amount} brings the offline data back, and covers its storage while it was offline."
            ),
            Warning::Offer(amount, spaces) => write!(
                f,
                "These spaces went offline before this subscription hosted them: {}. A single payment of at least ${amount} brings them back, and covers their storage while they were offline.",
                spaces.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
            ),
            Warning::Deleted(at) => write!(
                f,
                "The host deleted its copy of this account's data on {}.",
                format_date(*at)
            ),
            Warning::TakenDown(space) => write!(
                f,
                "The operator has taken down the space {space}. The host neither serves it nor accepts its changes."
            ),
            Warning::Suspended => f.write_str(
                "The operator has suspended this account. Nothing is charged or deleted meanwhile.",
            ),
        }
    }
}

/// A notice's cause and dates, as two sentences.
pub(super) fn describe(notice: &retention::Notice) -> String {
    notice.describe(UnixTime::now().seconds(), format_date)
}

/// Fetches the hosts' warnings, and turns the new ones into notices.
#[derive(Clone, Copy, Debug)]
pub(super) struct HostWarnings<'a> {
    shared: &'a Shared,
}

impl<'a> HostWarnings<'a> {
    pub(super) fn new(shared: &'a Shared) -> HostWarnings<'a> {
        HostWarnings { shared }
    }

    /// Adds the warnings about the account's subscriptions to the notices.
    ///
    /// # Errors
    /// [`ClientError`] if the account's registry cannot be read.
    pub(super) async fn check_subscriptions(self) -> Result<()> {
        let hosts = AddressBook::new(self.shared).hosts()?;
        for host in AddressBook::new(self.shared).one_per_subscription(hosts) {
            let client = HostClient::new(&host.url).with_timeout(TIMEOUT);
            let subscription = client.subscription(host.host, host.subscription_key());
            if let Ok(response) = subscription.status().await {
                self.report_warnings(&host.url, &response.status);
            }
        }
        Ok(())
    }

    /// Like [`check_subscriptions`](HostWarnings::check_subscriptions), for a space that `node` hosts for
    /// someone else or under the space's own subscription.
    ///
    /// # Errors
    /// [`ClientError`] if the account's registry cannot be read.
    pub(super) async fn check_space(self, entry: &SpaceEntry, node: &str) -> Result<()> {
        let space = entry.space.id();
        let mut own_nodes = AddressBook::new(self.shared)
            .hosts()?
            .into_iter()
            .filter_map(|host| host.node());
        let is_own_host = own_nodes.any(|own| is_same_node(&own, node));
        let registry = self.shared.registry()?;
        let listed = registry
            .and_then(|registry| memberships::find(&registry.lock(), space, UnixTime::now()));
        if (!is_own_host || listed.is_some_and(|listed| listed.is_synced_with(node)))
            && let Some((origin, status)) = space_status(node, space).await
        {
            self.report_warnings(&origin, &status);
        }
        Ok(())
    }

    /// See [`Hosts::remaining_room`](super::Hosts::remaining_room).
    pub(super) async fn remaining_room(self, node: Did) -> Option<u64> {
        let hosts = AddressBook::new(self.shared).hosts().unwrap_or_default();
        let mut hosts = AddressBook::new(self.shared)
            .one_per_subscription(hosts)
            .into_iter();
        let host = hosts.find(|host| host.host == node)?;
        let client = HostClient::new(&host.url).with_timeout(TIMEOUT);
        let subscription = client.subscription(node, host.subscription_key());
        let status = subscription.status().await.ok()?.status;
        self.report_warnings(&host.url, &status);
        let report = status.allowances.as_ref()?;
        let limits = report.warnings();
        let is_slowed = |warning: &LimitWarning| {
            matches!(warning, LimitWarning::Slowed(..) | LimitWarning::Retained)
        };
        if !limits.contains(&LimitWarning::FilesWaiting) || limits.iter().any(is_slowed) {
            return None;
        }
        let storage = report.storage?;
        // A host with a free tier accepts files beyond the quota, up to the ceiling.
        let quota = status.quota.filter(|_| status.plan.is_none());
        Some(match quota {
            Some(quota) => quota.saturating_sub(status.bytes.unwrap_or_default()),
            None => storage.limit.saturating_sub(storage.used),
        })
    }

    pub(super) fn report_warnings(self, origin: &str, status: &Status) {
        let mut warnings = self.shared.warnings();
        warnings.retain(|(_, reported_at)| reported_at.elapsed() < REPEAT_INTERVAL);
        for notice in HostNotice::all(origin, status) {
            if self.is_about_retired_spaces(&notice.warning) {
                continue;
            }
            if warnings.iter().all(|(known, _)| *known != notice) {
                warnings.push((notice.clone(), Instant::now()));
                self.shared.notify(Notice::Host(notice));
            }
        }
    }

    /// Whether a warning only announces the deletion of spaces that the account has retired on purpose.
    fn is_about_retired_spaces(self, warning: &Warning) -> bool {
        let Warning::Ending(StatedNotice { notice, spaces }) = warning else {
            return false;
        };
        let is_retired =
            |space: &ContentId| self.shared.folder().is_retired(*space).unwrap_or(false);
        notice.cause == Cause::PassDeleted && !spaces.is_empty() && spaces.iter().all(is_retired)
    }

    /// Whether a warning has already said why the host at `origin` stopped serving the account.
    pub(super) fn has_reported_end(self, origin: &str) -> bool {
        let now = UnixTime::now().seconds();
        let is_end = |warning: &Warning| match warning {
            Warning::Ending(StatedNotice { notice, .. }) => {
                matches!(notice.cause, Cause::Lapsed | Cause::NotAllowed) && notice.ends_at <= now
            }
            warning => matches!(warning, Warning::Suspended | Warning::Deleted(_)),
        };
        let warnings = self.shared.warnings();
        let mut known = warnings.iter().map(|(known, _)| known);
        known.any(|known| known.origin == origin && known.space.is_none() && is_end(&known.warning))
    }

    /// If `error` is a denial of admission by `node`, adds what the account's own warnings say about it.
    pub(super) fn explain_denial(
        self,
        node: &str,
        space: ContentId,
        error: ClientError,
    ) -> ClientError {
        let Some(origin) = origin_of(node).filter(|_| error.is_admission_denied()) else {
            return error;
        };
        let removal = self
            .shared
            .warnings()
            .iter()
            .find_map(|(known, _)| match &known.warning {
                Warning::Ending(StatedNotice { notice, spaces })
                    if notice.cause == Cause::Removed
                        && known.origin == origin
                        && spaces.contains(&space) =>
                {
                    Some(*notice)
                }
                _ => None,
            });
        let mut error = match removal {
            Some(notice) => ClientError::Offline {
                origin: origin.clone(),
                space,
                notice,
                is_subscriber: false,
            },
            None => error,
        };
        if let ClientError::Offline { is_subscriber, .. } = &mut error {
            *is_subscriber = self.subscribes_at(&origin, node);
        }
        error
    }

    /// Whether the account subscribes to the host at `origin` and `node`. A subscription that has
    /// ended has a warning, and any other has a carry space. The registry is not read, because the
    /// caller may have it open.
    fn subscribes_at(self, origin: &str, node: &str) -> bool {
        let is_for_account =
            |notice: &HostNotice| notice.origin == origin && notice.space.is_none();
        let is_carry_space = |entry: &SpaceEntry| {
            entry.purpose == Purpose::Carry
                && entry.nodes.iter().any(|known| is_same_node(known, node))
        };
        self.shared
            .warnings()
            .iter()
            .any(|(notice, _)| is_for_account(notice))
            || self
                .shared
                .folder()
                .spaces()
                .is_ok_and(|entries| entries.iter().any(is_carry_space))
    }

    /// Adds a notice for each of the space's hosts at which the space has a monthly payment of its own.
    pub(super) async fn report_renewals(self, space: ContentId, nodes: &[String]) {
        for node in nodes {
            if let Some((origin, status)) = space_status(node, space).await
                && status.renews
            {
                self.shared.notify(Notice::SpaceRenews(origin));
            }
        }
    }
}

/// [`ClientError::Offline`] if `node` retains `space` without serving it, or [`ClientError::Deleted`].
pub(super) async fn offline_error(node: &str, space: ContentId) -> Option<ClientError> {
    let (origin, status) = space_status(node, space).await?;
    let Some(notice) = status.offline else {
        return status
            .deleted_at
            .map(|at| ClientError::Deleted { origin, at });
    };
    Some(ClientError::Offline {
        origin,
        space,
        notice,
        is_subscriber: false,
    })
}

/// The public status of `space` at the host of a pinned node URL, and that host's URL.
async fn space_status(node: &str, space: ContentId) -> Option<(String, Status)> {
    let origin = origin_of(node)?;
    if origin
        .parse()
        .is_ok_and(|uri| memory_host::is_address(&uri))
    {
        return None;
    }
    let host = NodeUrl::parse(node).ok()?.pin()?;
    let client = HostClient::new(&origin).with_timeout(TIMEOUT);
    let response = client.space_subscription(host, space).status().await.ok()?;
    Some((origin, response.status))
}

/// A host serves its API at the address of its sync endpoint.
pub(super) fn origin_of(node: &str) -> Option<String> {
    minca_hosting::device::origin(&format!("http{}", node.strip_prefix("ws")?)).ok()
}
