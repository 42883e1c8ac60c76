//! Finds out why a subscription's spaces do not sync, and says so in sentences for support staff.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use billing::customer::MAX_FREE_KEYS;
use billing::statement::Statement;
use billing::subscription::{Subscription, applicant_key};
use control_plane::wording::{FormatMoney, FormatNumber};
use minca_record::content_id::ContentId;
use serde::{Deserialize, Serialize};
use store::{DecisionKey, SpaceCondition, SpaceReferences, SuspensionTarget};
use utoipa::ToSchema;

use super::error::AdminError;
use super::space_state::{data_problems, describe_state};
use super::spaces::parse_space;
use super::suspensions::targets_of;
use super::{
    Admin, ClusterView, HostStatus, QuotaState, SpaceUsageView, SubscriptionDetails, SuspendedView,
};
use crate::explanation::ExplainError;

/// A subscription gets a warning if none of its spaces has had a connection or a write for this
/// long.
const INACTIVE_SECONDS: u64 = 7 * 24 * 60 * 60;

/// The number of spaces whose need for memory is measured, beginning with the one that has the most
/// versions. Each measurement scans a space's access history.
const MEASURED_SPACES: usize = 10;

/// What keeps a subscription's spaces from syncing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DiagnosisView {
    /// The findings, the most severe first. If there is no problem, the only finding says so.
    pub findings: Vec<FindingView>,
    /// The carry space and the spaces named by passes, the most severe first.
    pub spaces: Vec<SpaceStateView>,
}

/// One result of a diagnosis.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FindingView {
    /// The effect on syncing.
    pub severity: Severity,
    /// The cause and, if there is one, the remedy.
    pub text: String,
}

/// The effect of a finding on syncing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Some data does not sync now, or a limit slows it.
    Blocking,
    /// Syncing may be incomplete, or will stop.
    Warning,
    /// Nothing is wrong.
    Normal,
}

/// The state of one of a subscription's spaces.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SpaceStateView {
    /// The space's id.
    pub space: String,
    /// Whether it is the subscription's carry space.
    pub is_carry_space: bool,
    /// `hosted`, `stalled`, `restoring`, `too large`, `taken down`, `being deleted` or
    /// `not hosted`.
    pub state: String,
    /// The reason for that state. Null if this subscription hosts the space and nothing is wrong.
    pub reason: Option<String>,
    /// The effect on syncing.
    pub severity: Severity,
    /// Bytes stored.
    pub bytes: u64,
    /// The deletion date of a space that is retained but not hosted, in seconds since 1970.
    pub keep_until: Option<u64>,
    /// When any device last connected to the space or wrote to it, in seconds since 1970. Null if
    /// none has since the space was last restored.
    pub active_at: Option<u64>,
}

impl FindingView {
    fn new(severity: Severity, text: impl Into<String>) -> FindingView {
        let text = text.into();
        FindingView { severity, text }
    }
}

impl Admin {
    /// Checks the host, the subscription and each of its spaces. `details` describes
    /// `subscription`.
    pub(super) async fn diagnose(
        &self,
        subscription: &Subscription,
        details: &SubscriptionDetails,
    ) -> Result<DiagnosisView, AdminError> {
        let service = self.service()?;
        let now = service.time().subscription_time().await?;
        let statement = service
            .statements()
            .without_quote(subscription, now)
            .await?;
        let spaces = self.space_states(subscription, &statement, details).await?;
        let status = (self.check_status)().await;
        let cluster = ClusterView::from(&self.store.cluster_snapshot().await?);

        let mut findings = host_findings(&status, &cluster);
        findings.extend(self.suspension_findings(subscription).await?);
        findings.extend(service_finding(&statement, details));
        findings.extend(payment_findings(details));
        let remarks = details.subscription.remarks.iter();
        findings.extend(remarks.map(|text| FindingView::new(Severity::Warning, text)));
        findings.extend(self.admission_finding(subscription).await?);
        findings.extend(space_findings(&spaces));
        findings.extend(limit_findings(details));
        findings.extend(activity_finding(&spaces, (self.clock)()));
        if let Some(cause) = statement.describe_obstacle(u64::date) {
            findings = merge_findings(findings, &cause);
        }
        if let Some(text) = self.stale_warning(&subscription.id).await? {
            findings.insert(0, FindingView::new(Severity::Warning, text));
        }

        if findings.is_empty() {
            let mut text =
                "No problem was found: the subscription is in service, and the host serves its spaces."
                    .to_owned();
            // The host does not record a user's IP address, so it cannot tell whom such a
            // suspension affects.
            if !self.store.suspended_addresses().await?.is_empty() {
                text.push_str(
                    " If the user gets HTTP 429, look for their IP address in the list of suspensions.",
                );
            }
            findings.push(FindingView::new(Severity::Normal, text));
        }

        findings.extend(customer_finding(subscription, &statement));
        findings.sort_by_key(|finding| finding.severity);
        Ok(DiagnosisView { findings, spaces })
    }

    /// Describes the suspension of `target`, with its author and reason, if it is suspended.
    pub(super) async fn suspension_finding(
        &self,
        target: &SuspensionTarget,
    ) -> Result<Option<FindingView>, AdminError> {
        let id = DecisionKey::suspension(target).id();
        let Some(suspension) = self.store.decision(&id).await?.and_then(SuspendedView::of) else {
            return Ok(None);
        };

        let subject = match target {
            SuspensionTarget::Account(_) => "account",
            SuspensionTarget::Subscription(_) => "subscription",
            SuspensionTarget::Space(_) => "space",
            SuspensionTarget::Address(_) => "address",
        };
        let pending = if self.is_suspension_pending(&[*target]).await? {
            format!(" The suspension is {}.", SuspendedView::PENDING)
        } else {
            String::new()
        };
        let text = format!(
            "The {subject} was suspended by {} on {}.{pending} Reason: {}",
            suspension.by,
            suspension.at.date(),
            suspension.reason.as_deref().unwrap_or("none given")
        );
        Ok(Some(FindingView::new(Severity::Blocking, text)))
    }

    /// Reports that the account behind a subscription without a carry space waits for approval.
    async fn admission_finding(
        &self,
        subscription: &Subscription,
    ) -> Result<Option<FindingView>, AdminError> {
        let applicant = subscription.lifecycle.applicant.as_ref();
        let Some(key) = applicant.filter(|_| subscription.carry.is_none()) else {
            return Ok(None);
        };
        let mut pending = self.pending_accounts().await?.into_iter();
        let found = pending.find(|view| applicant_key(&view.account) == *key);
        Ok(found.map(|view| {
            let text = format!("The account {} is waiting for approval.", view.account);
            FindingView::new(Severity::Blocking, text)
        }))
    }

    async fn suspension_findings(
        &self,
        subscription: &Subscription,
    ) -> Result<Vec<FindingView>, AdminError> {
        let mut findings = Vec::new();
        for target in &targets_of(subscription) {
            findings.extend(self.suspension_finding(target).await?);
        }
        Ok(findings)
    }

    async fn space_states(
        &self,
        subscription: &Subscription,
        statement: &Statement,
        details: &SubscriptionDetails,
    ) -> Result<Vec<SpaceStateView>, AdminError> {
        let Some(usage) = &details.usage else {
            return Ok(Vec::new());
        };

        let carry_space = subscription.carry.as_ref().map(|carry| SpaceUsageView {
            space: carry.space.to_string(),
            bytes: usage.carry_space_bytes,
            state: QuotaState::Hosted,
            keep_until: None,
        });
        let listed: Vec<_> = carry_space.iter().chain(&usage.spaces).collect();
        let mut ids = Vec::new();
        for space in &listed {
            ids.push(parse_space(&space.space)?);
        }

        let conditions = self.store.space_conditions(&ids).await?;
        let too_large = self.too_large_spaces(&conditions).await?;
        let conditions: BTreeMap<_, _> = conditions
            .into_iter()
            .map(|condition| (condition.space, condition))
            .collect();

        let mut states = Vec::new();
        for (space, id) in listed.into_iter().zip(&ids) {
            let mut state = space_state(subscription, statement, space, conditions.get(id));
            if let Some(message) = too_large.get(id) {
                "too large".clone_into(&mut state.state);
                state.reason = Some(format!("Limit: {message}."));
                state.severity = Severity::Blocking;
            }
            states.push(state);
        }
        states.sort_by_key(|state| state.severity);
        Ok(states)
    }

    /// Returns the hosted spaces that need more memory than a space may have, each with a message.
    async fn too_large_spaces(
        &self,
        conditions: &[SpaceCondition],
    ) -> Result<BTreeMap<ContentId, String>, AdminError> {
        let mut hosted: Vec<_> = conditions
            .iter()
            .filter(|condition| condition.is_hosted && !condition.is_suspended)
            .collect();
        hosted.sort_by_key(|condition| {
            Reverse(condition.facts.versions + condition.facts.waiting_versions)
        });
        hosted.truncate(MEASURED_SPACES);

        let mut too_large = BTreeMap::new();
        for condition in hosted {
            let stored = self.stored_space(condition.space, None);
            match stored.exceeded_memory().await {
                Ok(Some(message)) => {
                    too_large.insert(condition.space, message);
                }
                Ok(None) | Err(ExplainError::NotHosted) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(too_large)
    }
}

/// Returns the faults of this process and of the cluster, the most severe first. The console's
/// overview and every subscription's diagnosis show this list.
pub fn host_findings(status: &HostStatus, cluster: &ClusterView) -> Vec<FindingView> {
    let mut findings = Vec::new();
    for text in describe_outages(cluster) {
        findings.push(FindingView::new(Severity::Blocking, text));
    }
    for fault in &status.faults {
        let text = format!(
            "The host's process on {} is not ready: {fault}.",
            status.machine
        );
        findings.push(FindingView::new(Severity::Blocking, text));
    }
    if let Some(warning) = &status.url_warning {
        let text = format!("The check of the host's public address failed: {warning}.");
        let severity = if status.is_upgrade_damaged {
            Severity::Blocking
        } else {
            Severity::Warning
        };
        findings.push(FindingView::new(severity, text));
    }
    for symptom in &status.symptoms {
        let text = format!("Check the set-up on {}: {symptom}.", status.machine);
        findings.push(FindingView::new(Severity::Warning, text));
    }
    for warning in status.unserved_versions.iter().chain(&cluster.warnings) {
        findings.push(FindingView::new(Severity::Warning, warning));
    }
    findings
}

/// Describes each of the cluster's outages for support staff.
pub(super) fn describe_outages(cluster: &ClusterView) -> Vec<String> {
    let describe = |outage| format!("The host has an outage. {outage}");
    cluster.outages.iter().map(describe).collect()
}

/// Combines the state of a space with the subscription's effect on it. `condition` is `None` if the
/// host stores nothing of the space.
fn space_state(
    subscription: &Subscription,
    statement: &Statement,
    usage: &SpaceUsageView,
    condition: Option<&SpaceCondition>,
) -> SpaceStateView {
    let facts = condition.map(|condition| condition.facts.clone());
    let facts = facts.unwrap_or_default();
    let references = SpaceReferences {
        is_hosted: condition.is_some_and(|condition| condition.is_hosted)
            && !facts.has_offline_records,
        is_suspended: usage.state == QuotaState::Suspended
            || condition.is_some_and(|condition| condition.is_suspended),
        ..SpaceReferences::default()
    };
    let (state, reason) = describe_state(&references, &facts);
    let obstacle = usage.state.obstacle(statement);

    let (mut severity, mut reason) = if references.is_suspended || facts.is_deleting {
        (Severity::Blocking, Some(reason.to_owned()))
    } else if !references.is_hosted {
        // A user who deletes a pass does not expect its space to sync. The spaces of a subscription
        // that has ended are retained too, but their passes remain.
        let has_ended = subscription.lifecycle.ending().is_some();
        let severity = match usage.state {
            QuotaState::Retained if !has_ended => Severity::Warning,
            _ => Severity::Blocking,
        };
        let reason = obstacle.unwrap_or("The space's page lists its subscribers.".to_owned());
        (severity, Some(reason))
    } else if facts.is_restoring {
        (Severity::Warning, Some(reason.to_owned()))
    } else if facts.is_stalled {
        let remedy =
            "The user should open the app on the device that last changed the space's members.";
        (Severity::Blocking, Some(format!("{reason} {remedy}")))
    } else {
        let reason =
            obstacle.map(|obstacle| format!("{obstacle} The host still serves the space."));
        (Severity::Normal, reason)
    };

    for problem in data_problems(&facts) {
        severity = severity.min(Severity::Warning);
        reason = Some(reason.map_or(problem.to_owned(), |reason| format!("{reason} {problem}")));
    }

    let carry = subscription.carry.as_ref();
    SpaceStateView {
        space: usage.space.clone(),
        is_carry_space: carry.is_some_and(|carry| carry.space.to_string() == usage.space),
        state: state.to_owned(),
        reason,
        severity,
        bytes: usage.bytes,
        keep_until: usage.keep_until.filter(|_| !references.is_hosted),
        active_at: facts.connected_at.max(facts.written_at),
    }
}

/// Merges the findings that state `cause` into the first of them, which states it once.
fn merge_findings(findings: Vec<FindingView>, cause: &str) -> Vec<FindingView> {
    let mut merged: Vec<FindingView> = Vec::new();
    for finding in findings {
        let first = merged.iter_mut().find(|first| first.text.contains(cause));
        match first.zip(finding.text.split_once(cause)) {
            Some((first, (before, after))) => {
                first.severity = first.severity.min(finding.severity);
                let parts = [first.text.as_str(), before.trim(), after.trim()];
                let parts: Vec<_> = parts.into_iter().filter(|part| !part.is_empty()).collect();
                first.text = parts.join(" ");
            }
            None => merged.push(finding),
        }
    }
    merged
}

/// Says why the subscription is not in service, is about to lapse, or has nothing to host.
fn service_finding(statement: &Statement, details: &SubscriptionDetails) -> Option<FindingView> {
    let severity = if statement.is_in_service() {
        Severity::Warning
    } else {
        Severity::Blocking
    };
    let is_empty = details
        .usage
        .as_ref()
        .is_some_and(|usage| usage.spaces.is_empty());
    let empty =
        "No app has asked the host to keep a space yet. The user should open the app while online.";

    let text = statement.describe_for_staff(u64::date);
    let text = text.or(is_empty.then(|| empty.to_owned()))?;
    Some(FindingView::new(severity, text))
}

/// Names the other keys of the subscription's customer, their balance and the payer.
fn customer_finding(subscription: &Subscription, statement: &Statement) -> Option<FindingView> {
    let keys = statement.payments.keys.iter();
    let others = keys.filter(|key| key.id != subscription.id);
    let others = others.take(MAX_FREE_KEYS);
    let others: Vec<String> = others.map(|key| key.id.to_string()).collect();
    let text = format!(
        "The same carry space is also attached to {}, as after a recovery. They are one customer, \
         whose balances pay in turn, and the subscriber is shown {}. Its size, charges and limits \
         now count only for {}.",
        others.join(" and "),
        statement.balance.micros().dollars(2),
        subscription.payer()
    );
    (!others.is_empty()).then(|| FindingView::new(Severity::Normal, text))
}

fn payment_findings(details: &SubscriptionDetails) -> impl Iterator<Item = FindingView> {
    let payments = details.subscription.monthly_payments.iter();
    payments
        .filter(|payment| payment.state == "failing")
        .map(|payment| {
            let text = format!(
                "The monthly payment {} is failing. The payer should check the card or pay again.",
                payment.id
            );
            FindingView::new(Severity::Warning, text)
        })
}

/// Returns one finding for each group of spaces that have the same problem.
fn space_findings(spaces: &[SpaceStateView]) -> Vec<FindingView> {
    let mut counts = BTreeMap::new();
    for space in spaces {
        if space.severity != Severity::Normal {
            let reason = space.reason.as_deref().unwrap_or_default();
            let problem = (space.severity, space.state.as_str(), reason);
            *counts.entry(problem).or_insert(0_u64) += 1;
        }
    }
    let findings = counts
        .into_iter()
        .map(|((severity, state, reason), count)| {
            let verb = if count == 1 { "is" } else { "are" };
            let state = if state == "hosted" {
                "hosted, with a problem"
            } else {
                state
            };
            let text = format!("{} {verb} {state}. {reason}", count.counted("space"));
            FindingView::new(severity, text)
        });
    findings.collect()
}

/// Returns the findings about the quota, the limits and the notices.
fn limit_findings(details: &SubscriptionDetails) -> Vec<FindingView> {
    let mut findings = Vec::new();
    if let Some(usage) = &details.usage {
        if usage.files_paused {
            let text = "The quota is used up, so new files are stored only in spaces that another subscription has quota for.";
            findings.push(FindingView::new(Severity::Blocking, text));
        } else if usage.is_full && details.subscription.account.is_some() {
            let text = "The subscription is full, so new spaces are not accepted.";
            findings.push(FindingView::new(Severity::Warning, text));
        }
        if let Some(notice) = usage.notice {
            let text = format!(
                "This account exceeded the free quota on {}. From {}, its largest spaces are withheld \
                 whenever it is on the free plan and over that quota.",
                notice.since.date(),
                notice.until.date()
            );
            findings.push(FindingView::new(Severity::Warning, text));
        }
    }

    if let Some(limits) = &details.limits {
        let severity = if limits.is_limited {
            Severity::Blocking
        } else {
            Severity::Warning
        };
        for warning in &limits.warnings {
            findings.push(FindingView::new(severity, warning));
        }
    }

    for notice in &details.subscription.notices {
        findings.push(FindingView::new(Severity::Warning, &notice.text));
    }
    findings
}

/// Warns if the host serves some of `spaces`, but no device has recently used any of them.
fn activity_finding(spaces: &[SpaceStateView], now: u64) -> Option<FindingView> {
    if spaces
        .iter()
        .all(|space| space.severity != Severity::Normal)
    {
        return None;
    }
    let observation = match spaces.iter().filter_map(|space| space.active_at).max() {
        None => "No device has connected since the spaces were added or restored.".to_owned(),
        Some(at) if now.saturating_sub(at) >= INACTIVE_SECONDS => {
            format!("No device has connected or written since {}.", at.date())
        }
        Some(_) => return None,
    };
    let text = format!(
        "{observation} Check the host's address in the app, and that the user's IP address is not suspended."
    );
    Some(FindingView::new(Severity::Warning, text))
}
