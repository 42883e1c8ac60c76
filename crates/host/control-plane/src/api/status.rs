//! Builds and signs a subscription's status (08 §7).

use std::sync::Arc;

use axum::http::StatusCode;
use billing::statement::MAX_SPACES_PER_NOTICE;
use billing::subscription::Subscription;
use minca_hosting::status::{Fund, QuotaNotice, Status};
use minca_hosting::subscription::{State, SubscriptionId};
use store::{Purpose, StoreError, SuspensionTarget, limits_report, quota_usage};

use super::Handler;
use crate::http::ApiError;

impl Handler {
    /// The subscription's signed status, as JSON.
    pub(super) async fn status(self: &Arc<Self>, id: SubscriptionId) -> Result<String, ApiError> {
        let service = &*self.service;
        let store = &service.store;
        let policy = &service.policy();
        let now = service.time().subscription_time().await?;
        let found = store.subscription(&id).await?;
        let (usage, report) = match found.as_ref().and_then(|found| found.referrer_id()) {
            Some(referrer) => Some(quota_usage(store, policy, &referrer, now).await?),
            None => None,
        }
        .unzip();

        let host = self.key.did();
        let bytes = report.as_ref().map_or(0, |report| report.bytes);
        let stored;
        let mut keys = Vec::new();
        if let Some(found) = &found {
            stored = service.ledgers().stored_keys(found).await?;
            keys.push(found);
            keys.extend(stored.iter().filter(|other| other.id != id));
        }
        let mut status = billing::status::build(id, &keys, report.as_ref(), policy, host, now);
        if matches!(status.state, State::None | State::Lapsed) {
            self.service.ensure_verified().await?;
        }
        status.at = (service.clock)();

        status.taken_down = match id {
            SubscriptionId::Space(space) => {
                let is_suspended = store.is_suspended(&SuspensionTarget::Space(space)).await?;
                is_suspended
                    .then_some(space)
                    .into_iter()
                    .collect::<Vec<_>>()
            }
            SubscriptionId::Account(_) => {
                let passed = usage.iter().flat_map(|usage| &usage.passed);
                passed
                    .filter(|passed| passed.is_suspended)
                    .map(|passed| passed.space)
                    .collect()
            }
        };

        if status.plan.is_some() {
            // The host remembers a paying account's notice about exceeding the free quota, in case
            // the account stops paying. The status shows that notice only while a quota applies to
            // the account.
            let notice = status.quota.and(usage).and_then(|usage| usage.notice);
            status.full = notice.and_then(|notice| policy.schedule().stated_quota_notice(notice));
        } else if let Some(carry) = found.as_ref().and_then(|found| found.carry.as_ref()) {
            let is_full = report.is_some_and(|report| report.are_files_paused);
            let since = store
                .track_quota_reached(&carry.space, is_full, now)
                .await?;
            status.full = since.map(|since| QuotaNotice {
                since,
                until: since.saturating_add(policy.grace_seconds),
            });
        }

        service
            .report_shared_space_limits(&mut status, found.as_ref())
            .await?;
        Box::pin(self.report_notices(&mut status, found.as_ref(), now)).await?;
        Box::pin(self.report_outlook(&mut status, found.as_ref(), now)).await?;
        if let Some(found) = &found
            && let Some(limits) = limits_report(store, policy, found, bytes, now).await?
        {
            status.set_limits(limits);
        }

        if found.is_none() && policy.pricing.is_some() {
            // Report the balance although the subscription does not exist. A deleted subscription's
            // debt remains in its ledger, and the next payment settles that debt first.
            let balance = store
                .ledger_state(&id)
                .await?
                .balance()
                .amount(now)
                .micros();
            status.fund = (balance != 0).then_some(Fund { balance, daily: 0 });
        }

        // A client permanently closes its carry space if a paid host's status says that no carry
        // space is attached and that the subscription is missing or lapsed (06 §4). Before sending
        // such a status, check against the bucket that the database is not out of date.
        let reports_no_service = !policy.is_free
            && !status.is_carrying
            && matches!(status.state, State::None | State::Lapsed);
        let revision = found.map(|subscription| subscription.revision);
        match id {
            SubscriptionId::Account(_)
                if reports_no_service && !self.is_current(&id, revision).await? =>
            {
                let message =
                    "the host cannot confirm this subscription against its backup: try again later";
                return Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, message));
            }
            SubscriptionId::Space(space) if status.is_carrying => {
                let hosted = store.hosting_states(&[space]).await?.pop().flatten();
                status.read_key = hosted.and_then(|hosted| hosted.read_key);
            }
            _ => {}
        }
        if let SubscriptionId::Space(space) = id {
            status.restore = store.restore_state(&space).await?;
        }

        if revision.is_some() || status.fund.is_some() {
            store.confirm_durable().await?;
        }
        self.run_blocking(move |handler| status.sign(&handler.key).to_json())
            .await
    }

    async fn is_current(
        &self,
        id: &SubscriptionId,
        revision: Option<u64>,
    ) -> Result<bool, StoreError> {
        let purpose = Purpose::UseSubscription(*id);
        if self.service.store.permit(purpose).await?.is_err() {
            Ok(false)
        } else if self.limits.may_read_backup() {
            self.service.is_current(id, revision).await
        } else {
            self.service.is_database_current().await
        }
    }

    /// Sets the status's `quote` and `has_reminders`. Also sets `deleted_at` for a space, or for an
    /// account whose subscription no longer exists.
    async fn report_outlook(
        &self,
        status: &mut Status,
        subscription: Option<&Subscription>,
        now: u64,
    ) -> Result<(), StoreError> {
        let service = &*self.service;
        let id = status.subscription;
        let is_account = matches!(id, SubscriptionId::Account(_));
        if let Some(subscription) = subscription {
            status.quote = service.ledgers().quote(subscription, None, now).await?;
            if let Some((_, spaces)) = &mut status.quote.offer {
                spaces.truncate(MAX_SPACES_PER_NOTICE);
            }
            if is_account && service.sends_reminders() {
                let addresses = service.notices().progress_of_addresses(&id).await?;
                // A payer's address may be someone else's.
                let mut own = addresses.iter().filter(|address| !address.is_payer());
                status.has_reminders = Some(own.any(|address| !address.is_unreachable()));
            }
        }
        if subscription.is_none() || !is_account {
            status.deleted_at = service.store.deleted_at(&id, now).await?;
        }
        Ok(())
    }

    /// Sets the status's `notices` and `offline`. Leaves out a notice whose deletion date cannot be
    /// backed up, because a restore could then move a stated date earlier.
    async fn report_notices(
        &self,
        status: &mut Status,
        subscription: Option<&Subscription>,
        now: u64,
    ) -> Result<(), StoreError> {
        let service = &*self.service;
        let backups = service.backups();
        if let Some(subscription) = subscription
            && backups.commit_to_dates(subscription).await.is_ok()
        {
            status.notices = service.statements().notices(subscription, now).await?;
        }
        if let SubscriptionId::Space(space) = status.subscription
            && let Some((holder, notice)) = service.notices().offline_notice(&space).await?
            && backups.commit_to_dates(&holder).await.is_ok()
        {
            status.offline = Some(notice);
        }
        Ok(())
    }
}
