//! Reads notices for statuses, mails and the operator (08 §11.2).

use std::collections::HashSet;

use backup::Recipient;
use billing::document::BucketSecret;
use billing::reminder::Progress;
use billing::shared_policy::SharedPolicy;
use billing::shared_space_limit::SharedSpaceLimit;
use billing::subscription::Subscription;
use billing::usage::PassState;
use minca_hosting::retention::{Cause, Notice};
use minca_hosting::status::StatedNotice;
use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use rows::IngestMode;
use store::{RetainingSubscription, Store, StoreError, Usage};

/// The maximum number of spaces that a notice lists. The limit keeps a subscription's status small,
/// because apps store the status.
pub(crate) const MAX_SPACES_PER_NOTICE: usize = 10;

/// How many passes are examined to explain why a space is offline. Anyone may ask for that
/// explanation, so its cost must be bounded.
pub(super) const MAX_RETAINING_PASSES: usize = 8;

/// Finds the notices of a subscription or a space. It writes nothing.
pub struct Notices<'a> {
    pub(super) store: &'a Store,
    pub(super) secret: &'a BucketSecret,
    pub(super) policy: &'a SharedPolicy,
}

impl Notices<'_> {
    /// The subscription's open notices, with the spaces that they affect.
    pub(crate) async fn of(
        &self,
        subscription: &Subscription,
    ) -> Result<Vec<StatedNotice>, StoreError> {
        let notices: Vec<_> = subscription.lifecycle.retention.notices().collect();
        let mut affected = Vec::new();
        // A subscription's service can resume while some of its spaces stay offline. The notice
        // that was issued for the whole service then applies only to those spaces, so it must list
        // them.
        let has_ended = subscription.lifecycle.ending().is_some();
        let is_partial = |notice: &Notice| !notice.cause.affects_all_spaces() || !has_ended;
        if notices.iter().any(is_partial) {
            let usage = self.usage_of(subscription).await?;
            affected.extend(usage.retained());
            for (space, limit) in self.shared_limits_of(subscription).await? {
                let ending = usage.shared_space_ending(&space, &limit);
                affected.extend(ending.map(|ending| (space, ending)));
            }
        }
        let with_spaces = |notice: Notice| {
            let covered = affected.iter().filter(|(_, ending)| notice.covers(*ending));
            let spaces = covered.map(|(space, _)| *space).take(MAX_SPACES_PER_NOTICE);
            let spaces = spaces.collect();
            StatedNotice { notice, spaces }
        };
        Ok(notices.into_iter().map(with_spaces).collect())
    }

    /// Returns the notices that delete no data, because other subscribers host every space that
    /// they cover. `usage` is that of `subscription`.
    pub(super) async fn kept_by_others(
        &self,
        subscription: &Subscription,
        usage: &Usage,
    ) -> Result<Vec<Notice>, StoreError> {
        let lifecycle = &subscription.lifecycle;
        let mut kept = Vec::new();
        for notice in lifecycle.retention.notices() {
            let covered = usage
                .retained()
                .filter(|(_, ending)| notice.covers(*ending));
            let is_whole = lifecycle
                .ending()
                .is_some_and(|ending| notice.covers(ending));
            let spaces: Vec<_> = match subscription.id {
                SubscriptionId::Space(space) if is_whole => vec![space],
                // Nobody else hosts an account's carry space, so this notice does delete data.
                _ if is_whole => continue,
                _ => covered.map(|(space, _)| space).collect(),
            };
            if spaces.is_empty() {
                continue;
            }

            let states = self.store.hosting_states(&spaces).await?;
            let mut modes = states
                .iter()
                .map(|state| state.as_ref().map(|state| state.policy.mode));
            if modes.all(|mode| mode == Some(IngestMode::All)) {
                kept.push(notice);
            }
        }

        Ok(kept)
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
        let found = self.offline_notices(space).await?.into_iter();
        let latest = found.max_by_key(|(holder, notice)| (holder.is_member, notice.delete_at));
        Ok(latest.map(|(holder, notice)| (holder.subscription, notice)))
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
        let store = self.store;
        let state = store.hosting_states(&[*space]).await?.pop().flatten();
        // A space is online only if the host accepts all of its records.
        if state.is_some_and(|state| state.policy.mode == IngestMode::All) {
            return Ok(Vec::new());
        }
        let mut found = Vec::new();
        for holder in store
            .subscriptions_retaining(space, MAX_RETAINING_PASSES)
            .await?
        {
            let usage = self.usage_of(&holder.subscription).await?;
            let own = usage.retained().find(|(retained, _)| retained == space);
            let lifecycle = &holder.subscription.lifecycle;
            let ending = own.map(|(_, ending)| ending).or(lifecycle.ending());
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

    pub(super) async fn shared_limits_of(
        &self,
        subscription: &Subscription,
    ) -> Result<Vec<(ContentId, SharedSpaceLimit)>, StoreError> {
        match (&subscription.carry, self.policy.get().free_tier) {
            (Some(carry), Some(_)) => self.store.shared_space_limits_for(&carry.space).await,
            _ => Ok(Vec::new()),
        }
    }

    pub(crate) async fn usage_of(&self, subscription: &Subscription) -> Result<Usage, StoreError> {
        match subscription.referrer_id() {
            Some(referrer) => self.store.usage(&referrer).await,
            None => Ok(Usage::default()),
        }
    }
}
