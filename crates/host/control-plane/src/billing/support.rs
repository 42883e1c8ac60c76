//! The parts of support requests that need the host's secret, the bucket or the payment provider.

use backup::{HostBucket, Recipient};
use billing::reminder::EmailAddress;
use jobs::Error;
use minca_hosting::subscription::SubscriptionId;
use minca_hosting::wallet::Hash;
use minca_record::content_id::ContentId;
use store::{BackupFilter, DeletionPermit, ErasurePlan, RecordKey, RecordKind, StoreError};

use super::{CANNOT_CANCEL, PAGE_SIZE, SubscriptionService};
use crate::providers::smtp::parse_address;

/// The prefixes of the ledger keys by which an operator can search. After the prefix comes an id at
/// the payment provider, the key of an operator's credit, or the id of a wallet transfer.
const PAYMENT_PREFIXES: [&str; 5] = ["card:", "refund:", "dispute:", "credit:", "wallet:"];

impl SubscriptionService {
    /// Finds subscriptions by `text`, which is a reminder address or a payment id, and returns
    /// their sorted ids. The result may include deleted subscriptions. It is empty if `text`
    /// matches no address and no payment.
    pub async fn find_subscriptions(&self, text: &str) -> Result<Vec<SubscriptionId>, Error> {
        let mut ids = Vec::new();
        if let Ok(address) = parse_address(text) {
            let key = Recipient::address_key(&address, &self.secret);
            ids = self.store.subscriptions_by_address(&key, PAGE_SIZE).await?;
        } else if let Some(transaction) = Hash::parse(text) {
            let records = self.store.transfers_in(&transaction).await?;
            let payees = records.iter().filter_map(|record| record.content.payee());
            ids.extend(payees.map(|payee| payee.subscription));
        } else if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic()) {
            for prefix in PAYMENT_PREFIXES {
                let key = format!("{prefix}{}", text.strip_prefix(prefix).unwrap_or(text));
                ids.extend(
                    self.store
                        .subscriptions_by_ledger_key(&key, PAGE_SIZE)
                        .await?,
                );
            }
            if let Some((provider, host)) = self.payments.as_ref().filter(|_| ids.is_empty()) {
                ids.extend(provider.find_payee(*host, text).await?);
            }
        }
        ids.sort_unstable_by_key(ToString::to_string);
        ids.dedup();
        Ok(ids)
    }

    /// Returns the subscriptions that warn the address `text` because it was given at a checkout.
    /// That proves nothing, so [`Self::find_subscriptions`] does not find them.
    pub async fn find_by_payer(&self, text: &str) -> Result<Vec<SubscriptionId>, StoreError> {
        let Ok(address) = parse_address(text) else {
            return Ok(Vec::new());
        };
        let key = Recipient::payer_key(&address, &self.secret);
        self.store.subscriptions_by_address(&key, PAGE_SIZE).await
    }

    /// Returns everyone whom a subscription mails, without those whose rows are unreadable.
    pub async fn recipients_of(&self, id: &SubscriptionId) -> Result<Vec<Recipient>, StoreError> {
        let rows = self.store.recipients_of(id).await?;
        let recipients = rows
            .iter()
            .filter_map(|row| Recipient::open(&row.id, &row.sealed, &self.secret));
        Ok(recipients.collect())
    }

    /// Returns a subscription's confirmed reminder addresses, without those of its payers.
    pub async fn addresses_of(&self, id: &SubscriptionId) -> Result<Vec<String>, StoreError> {
        let recipients = self.recipients_of(id).await?.into_iter();
        Ok(recipients
            .filter(|recipient| !recipient.progress.is_payer())
            .map(|recipient| recipient.address.as_str().to_owned())
            .collect())
    }

    /// Removes a reminder address of the subscription `id`, which ends its links. Returns whether
    /// the subscription had it.
    pub async fn remove_address(
        &self,
        id: &SubscriptionId,
        address: &EmailAddress,
    ) -> Result<bool, StoreError> {
        let keys = [
            Recipient::address_key(address, &self.secret),
            Recipient::payer_key(address, &self.secret),
        ];
        let mut rows = self.store.recipients_of(id).await?;
        rows.retain(|row| keys.contains(&row.address_key));
        for row in &rows {
            self.store.remove_recipients(&row.id).await?;
        }
        Ok(!rows.is_empty())
    }

    /// Writes every pending removal of an address to the bucket. It takes all of them, because a
    /// retried request can no longer look up the address that it has removed.
    pub async fn back_up_removed_addresses(&self) -> Result<(), Error> {
        let mut last = RecordKey::new(RecordKind::Recipient, "");
        loop {
            let page = self
                .store
                .pending_backups(Some(&last), PAGE_SIZE, BackupFilter::All);
            let mut page = page.await?;
            page.retain(|pending| pending.key.kind == RecordKind::Recipient);
            for pending in page.iter().filter(|pending| pending.is_deletion) {
                self.backups().back_up_promptly(&pending.key).await?;
            }
            match page.pop() {
                Some(pending) => last = pending.key,
                None => return Ok(()),
            }
        }
    }

    /// Returns a page of the reminder recipients after `after`: each one's id, subscription and
    /// document. The document is `None` if its row is unreadable.
    pub async fn reminder_addresses(
        &self,
        after: Option<&ContentId>,
    ) -> Result<Vec<(ContentId, SubscriptionId, Option<Recipient>)>, StoreError> {
        let page = self.store.recipients(after, PAGE_SIZE).await?;
        let rows = page.into_iter().map(|listed| {
            let row = listed.row;
            let recipient = Recipient::open(&row.id, &row.sealed, &self.secret);
            (row.id, row.subscription, recipient)
        });
        Ok(rows.collect())
    }

    /// Cancels the monthly payments of the subscriptions in `plan`, and then erases them as the
    /// operator `by`. Returns false, having erased nothing, if the plan is out of date.
    ///
    /// # Errors
    /// The payment provider, the bucket or the database failed. Repeating the call is safe.
    pub async fn erase(
        &self,
        permit: DeletionPermit,
        plan: &ErasurePlan,
        by: &str,
    ) -> Result<bool, Error> {
        for subscription in &plan.subscriptions {
            if !subscription.lifecycle.renewals.is_empty() && self.provider().is_none() {
                return Err(CANNOT_CANCEL.into());
            }
            for renewal in &subscription.lifecycle.renewals {
                self.payments()
                    .cancel_renewal(&subscription.id, &renewal.id)
                    .await?;
            }
        }
        if !plan.recipients.is_empty() {
            self.bucket
                .delete_reference_recipients(&plan.recipients)
                .await?;
        }
        let Some(key) = self
            .store
            .erase_subscriptions(permit, plan, by, (self.clock)())
            .await?
        else {
            return Ok(false);
        };
        // The caller reports it if this backup is still pending.
        let _ = self.backups().back_up_decision(&key).await;
        for id in &plan.ids {
            // Review the erased subscription now, which stops charging its balance. Ignore a
            // failure, because the erasure has also queued a review.
            let _ = self.reviewer().review_now(id).await;
            let _ = self.backups().back_up(id).await;
        }
        Ok(true)
    }

    /// The host's bucket.
    pub fn bucket(&self) -> &HostBucket {
        &self.bucket
    }
}
