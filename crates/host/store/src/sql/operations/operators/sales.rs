//! The decisions on what the host sells, and to whom.

use billing::closing::{Closing, ClosingError};
use billing::commitments::Commitments;
use billing::shared_policy::SharedPolicy;
use store_macros::operation;

use super::decisions;
use crate::error::{StoreError, StoreFuture, StoreResult};
use crate::middleware::Operation;
use crate::model::{Decision, DecisionContent, DecisionKey, Remains, SignUps};
use crate::sql::Store;
use crate::sql::backend::TransactionKind;
use crate::sql::row::{FromRow, Row};

/// How many subscriptions one statement of [`Store::remains_after`] reads.
const REMAINS_PER_PAGE: usize = 10_000;

/// Sums up `$2` subscriptions after the id `$1`, for the closing date `$3`.
pub(crate) const REMAINS: &str = "SELECT max(id) AS last, count(carry_space) AS subscriptions,
        count(CASE WHEN has_renewal THEN 1 END) AS monthly_payments,
        count(CASE WHEN paid_until > $3 THEN 1 END) AS later_grants,
        coalesce(max(kept_until), 0) AS kept_until
    FROM (SELECT id, carry_space, has_renewal, paid_until, kept_until FROM subscriptions
        WHERE id > $1 ORDER BY id LIMIT $2) AS counted";

impl Store {
    /// Returns who may become a customer.
    pub async fn sign_ups(&self) -> StoreResult<SignUps> {
        let decision = self.decision(&DecisionKey::sign_ups().id()).await?;
        Ok(sign_ups_of(decision))
    }

    /// Atomically changes who may become a customer, as the operator `by` at the time `at`.
    pub fn change_sign_ups<'a>(
        &'a self,
        change: impl FnOnce(&mut SignUps) + Send + 'a,
        by: &'a str,
        at: u64,
    ) -> StoreFuture<'a, ()> {
        self.run(
            Operation::new("change_sign_ups", "subscriptions"),
            async move {
                let mut tx = self.begin(TransactionKind::ChangeAllReferences).await?;
                let id = DecisionKey::sign_ups().id();
                let row = tx.fetch_optional::<Row>(decisions::BY_ID, &[&id]).await?;
                let stored = row.map(Decision::from_row).transpose();
                // A damaged decision is replaced.
                let before = stored.map(sign_ups_of).ok();
                let mut after = before.unwrap_or_default();
                change(&mut after);

                let content = DecisionContent::SignUps(after);
                if after == SignUps::default() {
                    decisions::withdraw(&mut tx, &content, None).await?;
                } else if Some(after) != before {
                    decisions::make(&mut tx, content, None, by, at).await?;
                }
                tx.commit().await
            },
        )
    }

    /// Returns the host's commitments, or `None` if it has never charged a subscriber.
    pub async fn commitments(&self) -> StoreResult<Option<Commitments>> {
        let decision = self.decision(&DecisionKey::commitments().id()).await?;
        Ok(match decision.map(|decision| decision.content) {
            Some(DecisionContent::Commitments(commitments)) => Some(*commitments),
            _ => None,
        })
    }

    /// Returns the decision on closing down.
    pub async fn closing(&self) -> StoreResult<Closing> {
        let decision = self.decision(&DecisionKey::closing().id()).await?;
        Ok(closing_of(decision))
    }

    /// Atomically changes the decision on closing down, as the operator `by` at the time `at`,
    /// unless `change` fails. A damaged decision is not replaced, because its date is a promise.
    pub fn change_closing<'a>(
        &'a self,
        change: impl FnOnce(&mut Closing) -> Result<(), ClosingError> + Send + 'a,
        by: &'a str,
        at: u64,
    ) -> StoreFuture<'a, Result<(), ClosingError>> {
        self.run(
            Operation::new("change_closing", "subscriptions"),
            async move {
                let mut tx = self.begin(TransactionKind::ChangeAllReferences).await?;
                let id = DecisionKey::closing().id();
                let before = closing_of(tx.fetch_optional(decisions::BY_ID, &[&id]).await?);
                let mut after = before;
                let result = change(&mut after);
                if result.is_ok() && after != before {
                    decisions::make(&mut tx, DecisionContent::Closing(after), None, by, at).await?;
                }
                tx.commit().await?;
                Ok(result)
            },
        )
    }

    /// Sums up what remains if the host closes at `date`. Reads every subscription, in pages.
    pub async fn remains_after(&self, date: u64) -> StoreResult<Remains> {
        let mut remains = Remains::default();
        let mut after = Some(String::new());
        while let Some(id) = &after {
            let page = self.remains_page(id, date).await?;
            remains.subscriptions += page.get::<u64>("subscriptions")?;
            remains.monthly_payments += page.get::<u64>("monthly_payments")?;
            remains.later_grants += page.get::<u64>("later_grants")?;
            remains.kept_until = remains.kept_until.max(page.get("kept_until")?);
            after = page.get("last")?;
        }
        Ok(remains)
    }

    #[operation("subscriptions")]
    async fn remains_page(&self, after: &str, date: u64) -> StoreResult<Row> {
        self.read_one(REMAINS, &[&after, &REMAINS_PER_PAGE, &date])
            .await
    }

    /// Brings `policy` up to date with the decisions. A damaged decision is left to the scrub.
    pub async fn refresh_policy(&self, policy: &SharedPolicy) -> StoreResult<()> {
        match self.sign_ups().await {
            Err(StoreError::Corrupt(_)) => {}
            sign_ups => policy.set_closed(sign_ups?.is_closed),
        }
        match self.closing().await {
            Err(StoreError::Corrupt(_)) => policy.set_closing(None),
            closing => policy.set_closing(Some(closing?)),
        }
        match self.commitments().await {
            Err(StoreError::Corrupt(_)) => policy.set_commitments_damaged(),
            commitments => policy.set_commitments(commitments?),
        }
        Ok(())
    }
}

fn sign_ups_of(decision: Option<Decision>) -> SignUps {
    match decision.map(|decision| decision.content) {
        Some(DecisionContent::SignUps(sign_ups)) => sign_ups,
        _ => SignUps::default(),
    }
}

fn closing_of(decision: Option<Decision>) -> Closing {
    match decision.map(|decision| decision.content) {
        Some(DecisionContent::Closing(closing)) => closing,
        _ => Closing::default(),
    }
}
