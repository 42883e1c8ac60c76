//! Opens invoices. This needs no node, so payers can send money while the node is unreachable.

use billing::wallet::{AmountPool, Invoice, Payee, candidate_amounts};
use minca_hosting::billing::Money;
use minca_hosting::wallet::Receiver;
use store::{Store, WalletContent};

use super::WalletError;
use super::progress::ScanProgress;
use super::records::DurableRecords;
use crate::billing::{BillingClock, PAGE_SIZE, SubscriptionService};

/// How many random amounts a request tries.
const AMOUNT_ATTEMPTS: usize = 64;

/// The invoices for one receiver. The bucket has every invoice that a method returns.
pub(crate) struct Invoices<'a> {
    store: &'a Store,
    time: BillingClock<'a>,
    records: DurableRecords<'a>,
    progress: ScanProgress<'a>,
    receiver: Receiver,
}

impl Invoices<'_> {
    pub(crate) fn new(service: &SubscriptionService, receiver: Receiver) -> Invoices<'_> {
        Invoices {
            store: &service.store,
            time: service.time(),
            records: DurableRecords::new(service),
            progress: ScanProgress::new(service),
            receiver,
        }
    }

    /// Returns a recent invoice for the same request, if there is one, so that repeated requests
    /// reserve only one amount.
    pub(crate) async fn find(
        &self,
        payee: Payee,
        requested: Money,
    ) -> Result<Option<Invoice>, WalletError> {
        let now = self.time.system_time().await?;
        let since = now.saturating_sub(Invoice::OPEN_SECONDS);
        let records = self
            .store
            .invoices_of(&payee.subscription, requested, since, PAGE_SIZE)
            .await?;
        let mut invoices = records
            .iter()
            .filter_map(|record| record.content.as_invoice());
        let found = invoices.find(|invoice| {
            invoice.receiver == self.receiver
                && invoice.payee == payee
                && invoice.requested == requested
                && invoice.is_reusable(now)
        });
        match found {
            // The request that created the invoice may have failed before its backup.
            Some(invoice) => self
                .confirm(WalletContent::Invoice(invoice))
                .await
                .map(Some),
            None => Ok(None),
        }
    }

    /// Reserves an unused amount that slightly exceeds `requested`. `pool` limits its last digit.
    pub(crate) async fn open(
        &self,
        payee: Payee,
        requested: Money,
        pool: AmountPool,
    ) -> Result<Invoice, WalletError> {
        // The leader and the sweep find invoices through their receiver's checkpoint.
        self.progress.ensure_checkpoint(self.receiver).await?;
        let created_at = self.time.system_time().await?;
        let random: Result<Vec<u32>, _> = (0..AMOUNT_ATTEMPTS).map(|_| getrandom::u32()).collect();
        let amounts = candidate_amounts(requested, pool, &random.map_err(WalletError::Random)?);
        let invoice = |amount| {
            WalletContent::Invoice(Invoice {
                receiver: self.receiver,
                payee,
                requested,
                amount,
                created_at,
            })
        };
        let candidates: Vec<_> = amounts.into_iter().map(invoice).collect();
        let inserted = self.store.insert_wallet_record(&candidates).await?;
        self.confirm(inserted.ok_or(WalletError::NoFreeAmount)?.content)
            .await
    }

    /// Backs up an invoice. Fails if the bucket already had another invoice for its amount.
    async fn confirm(&self, content: WalletContent) -> Result<Invoice, WalletError> {
        let stored = self.records.back_up(content.key()).await?;
        content
            .as_invoice()
            .filter(|_| stored.content == content)
            .ok_or(WalletError::Conflict)
    }
}
