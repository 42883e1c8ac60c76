//! The decisions on what the host sells, and to whom.

use minca_hosting::commitments::Commitments;
use minca_hosting::policy::SharedPolicy;

use super::decisions::{self};
use crate::error::{StoreError, StoreFuture, StoreResult};
use crate::middleware::Operation;
use crate::model::{Decision, DecisionContent, DecisionKey, SignUps};
use crate::sql::Store;
use crate::sql::backend::TransactionKind;
use crate::sql::row::{FromRow, Row};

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

    /// Brings `policy` up to date with the decisions. A damaged decision is left to the scrub.
    pub async fn refresh_policy(&self, policy: &SharedPolicy) -> StoreResult<()> {
        match self.sign_ups().await {
            Err(StoreError::Corrupt(_)) => {}
            sign_ups => policy.set_closed(sign_ups?.is_closed),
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
