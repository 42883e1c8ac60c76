//! Reads notices for statuses, mails and the operator (08 §11.2).

use std::collections::HashSet;

use backup::Recipient;
use billing::document::BucketSecret;
use billing::reminder::Progress;
use billing::shared_policy::SharedPolicy;
use billing::shared_space_limit::SharedSpaceLimit;
use billing::space_service::SpaceService;
use billing::subscription::Subscription;
use billing::usage::PassState;
use minca_hosting::retention::{Cause, Notice};
use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use rows::IngestMode;
use store::{RetainingSubscription, Store, StoreError, Usage};

/// How many passes are examined to explain why a space is offline. Anyone may ask for that
/// explanation, so its cost must be bounded.
pub(super) const MAX_RETAINING_PASSES: usize = 8;

/// A day that never comes.
const NO_DAY: u64 = i32::MAX as u64;

/// Finds the notices of a subscription or a space. It writes nothing.
pub struct Notices<'a> {
    pub(super) store: &'a Store,
    pub(super) secret: &'a BucketSecret,
    pub(super) policy: &'a SharedPolicy,
}

impl Notices<'_> {
    /// Returns whether the host accepts all records of each of `spaces`.
    pub(super) async fn are_online(&self, spaces: &[ContentId]) -> Result<Vec<bool>, StoreError> {
        let states = self.store.hosting_states(spaces).await?.into_iter();
        let modes = states.map(|state| state.map(|state| state.policy.mode));
        Ok(modes.map(|mode| mode == Some(IngestMode::All)).collect())
    }

    /// Returns how `space` is hosted, and the member's subscription whose notice dates its deletion.
    pub(crate) async fn space_service(
        &self,
        space: &ContentId,
    ) -> Result<(SpaceService, Option<Subscription>), StoreError> {
        let is_online = self.are_online(&[*space]).await? == [true];
        let mut limit = None;
        if self.policy.get().free_tier.is_some() {
            // No day is in this window, so the store counts no users.
            let statuses = self.store.shared_space_statuses(&[*space], NO_DAY).await?;
            limit = statuses.first().and_then(|status| status.limit);
        }

        let mut found = Vec::new();
        if !is_online || limit.is_some() {
            found = self.retaining_notices(space, limit.as_ref()).await?;
        }
        found.retain(|(holder, notice)| {
            holder.subscription.carry.is_some()
                && (!is_online || notice.cause == Cause::SharedSpaceLimit)
        });
        let (member, notice) = latest(found).unzip();
        Ok((SpaceService::new(is_online, limit.as_ref(), notice), member))
    }

    /// Returns the deleted spaces of `usage`, which still lists them with their former sizes.
    pub(super) async fn deleted_spaces(
        &self,
        usage: &Usage,
        now: u64,
    ) -> Result<Vec<ContentId>, StoreError> {
        let mut deleted = Vec::new();
        for passed in &usage.passed {
            let id = SubscriptionId::Space(passed.space);
            if passed.state == (PassState::Withheld { retained: None })
                && (self.store.deleted_at(&id, now).await?.is_some()
                    || self.store.stored_size(&passed.space).await? == 0)
            {
                deleted.push(passed.space);
            }
        }

        Ok(deleted)
    }

    /// Returns the notice with the latest deletion date for the offline `space`, and its
    /// subscription. Prefers the subscriptions of the space's members. Returns `None` if the space
    /// is hosted, or if no notice covers it.
    pub async fn offline_notice(
        &self,
        space: &ContentId,
    ) -> Result<Option<(Subscription, Notice)>, StoreError> {
        Ok(latest(self.offline_notices(space).await?))
    }

    /// Returns the subscription that receives a payment for the offline `space`. It has lapsed, and
    /// belongs to a current member or to the space itself. Among several, the one with the latest
    /// deletion date is chosen.
    pub(crate) async fn payee_for(
        &self,
        space: &ContentId,
    ) -> Result<Option<Subscription>, StoreError> {
        let mut found = self.offline_notices(space).await?;
        // Count only each account's oldest subscription. Another host that holds the invite to a
        // member's carry space could attach it later, and collect payments in that member's name.
        let mut accounts = HashSet::new();
        found.retain(|(holder, notice)| {
            let carry = holder.subscription.carry.as_ref();
            let is_first = accounts.insert(carry.map(|carry| carry.account));
            holder.is_member && is_first && notice.cause == Cause::Lapsed
        });
        let latest = found.into_iter().max_by_key(|(_, notice)| notice.delete_at);
        Ok(latest.map(|(holder, _)| holder.subscription))
    }

    /// Returns the notices that cover `space` if it is offline, in the order of
    /// [`Store::subscriptions_retaining`].
    async fn offline_notices(
        &self,
        space: &ContentId,
    ) -> Result<Vec<(RetainingSubscription, Notice)>, StoreError> {
        if self.are_online(&[*space]).await? == [true] {
            return Ok(Vec::new());
        }
        self.retaining_notices(space, None).await
    }

    /// Returns the notices with which subscriptions have stopped hosting `space`, or will because of
    /// its shared-space `limit`.
    async fn retaining_notices(
        &self,
        space: &ContentId,
        limit: Option<&SharedSpaceLimit>,
    ) -> Result<Vec<(RetainingSubscription, Notice)>, StoreError> {
        let store = self.store;
        let mut found = Vec::new();
        for holder in store
            .subscriptions_retaining(space, MAX_RETAINING_PASSES)
            .await?
        {
            let usage = self.usage_of(&holder.subscription).await?;
            let own = usage.retained().find(|(retained, _)| retained == space);
            let lifecycle = &holder.subscription.lifecycle;
            let ending = own.map(|(_, ending)| ending).or(lifecycle.ending());
            let ending = ending.or_else(|| usage.shared_space_ending(space, limit?));
            let notice = ending.and_then(|ending| lifecycle.retention.notice_for(ending));
            found.extend(notice.map(|notice| (holder, notice)));
        }
        Ok(found)
    }

    /// Returns which reminders each confirmed address of a subscription has received. An address
    /// whose row is unreadable counts as having received none.
    pub(crate) async fn progress_of_addresses(
        &self,
        id: &SubscriptionId,
    ) -> Result<Vec<Progress>, StoreError> {
        let rows = self.store.recipients_of(id).await?;
        let opened = rows.iter().map(|row| {
            let recipient = Recipient::open(&row.id, &row.sealed, self.secret);
            recipient.map(|opened| opened.progress).unwrap_or_default()
        });
        Ok(opened.collect())
    }

    pub(crate) async fn usage_of(&self, subscription: &Subscription) -> Result<Usage, StoreError> {
        match subscription.referrer_id() {
            Some(referrer) => self.store.usage(&referrer).await,
            None => Ok(Usage::default()),
        }
    }
}

/// The notice with the latest deletion date and its subscription, preferring those of members.
fn latest(found: Vec<(RetainingSubscription, Notice)>) -> Option<(Subscription, Notice)> {
    let found = found.into_iter();
    let latest = found.max_by_key(|(holder, notice)| (holder.is_member, notice.delete_at));
    latest.map(|(holder, notice)| (holder.subscription, notice))
}
