//! The decisions on what the host sells, and to whom.
//!
//! The previous release takes an unknown kind of decision for a damaged one, but keeps any note.
//! These decisions are therefore JSON in the notes of kinds that it knows.

use minca_hosting::commitments::Commitments;
use minca_hosting::policy::SharedPolicy;
use minca_record::content_id::ContentId;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::decisions::{self, operation};
use crate::error::{StoreError, StoreFuture, StoreResult, corrupt};
use crate::model::{Decision, DecisionContent, DecisionKey, ErasedSpace, Erasure, SignUps};
use crate::sql::Store;
use crate::sql::backend::TransactionKind;
use crate::sql::row::{FromRow, Row};

impl Store {
    /// Returns who may become a customer.
    pub async fn sign_ups(&self) -> StoreResult<SignUps> {
        decode_sign_ups(self.decision(&DecisionKey::sign_up_cap().id()).await?)
    }

    /// Atomically changes who may become a customer, as the operator `by` at the time `at`.
    /// The previous release takes closed sign-ups for paused ones.
    pub fn change_sign_ups<'a>(
        &'a self,
        change: impl FnOnce(&mut SignUps) + Send + 'a,
        by: &'a str,
        at: u64,
    ) -> StoreFuture<'a, ()> {
        self.run(operation("change_sign_ups"), async move {
            let mut tx = self.begin(TransactionKind::ChangeAllReferences).await?;
            let id = DecisionKey::sign_up_cap().id();
            let row = tx.fetch_optional::<Row>(decisions::BY_ID, &[&id]).await?;
            let stored = row.map(Decision::from_row).transpose();
            // A damaged decision is replaced.
            let before = stored.and_then(decode_sign_ups).ok();
            let mut after = before.unwrap_or_default();
            change(&mut after);

            let paused = DecisionContent::SignUpCap(0);
            match after.per_day {
                _ if Some(after) == before => {}
                _ if after.is_closed => {
                    decisions::make(&mut tx, paused, Some(&encode(&after)?), by, at).await?;
                }
                Some(count) => {
                    let cap = DecisionContent::SignUpCap(count);
                    decisions::make(&mut tx, cap, None, by, at).await?;
                }
                None => drop(decisions::withdraw(&mut tx, &paused, None).await?),
            }
            tx.commit().await
        })
    }

    /// Returns the host's commitments, or `None` if it has never charged a subscriber.
    pub async fn commitments(&self) -> StoreResult<Option<Commitments>> {
        let decision = self.decision(&commitments_carrier().key().id()).await?;
        let note = decision.and_then(|decision| decision.note);
        note.as_deref().map(decode).transpose()
    }

    /// Replaces the host's commitments at the time `at`, and queues their backup.
    pub async fn set_commitments(&self, commitments: &Commitments, at: u64) -> StoreResult<()> {
        let note = encode(commitments)?;
        let content = commitments_carrier();
        self.decide_with_note(&content, Some(&note), "", at)
            .await
            .map(drop)
    }

    /// Brings `policy` up to date with the decisions. A damaged decision changes nothing, and is
    /// left to the scrub.
    pub async fn refresh_policy(&self, policy: &SharedPolicy) -> StoreResult<()> {
        match self.sign_ups().await {
            Err(StoreError::Corrupt(_)) => {}
            sign_ups => policy.set_closed(sign_ups?.is_closed),
        }
        match self.commitments().await {
            Err(StoreError::Corrupt(_)) => {}
            commitments => policy.set_commitments(commitments?),
        }
        Ok(())
    }
}

/// The decision whose note has the commitments. It erases a space that cannot exist, so no release
/// lists it, acts on it or withdraws it.
fn commitments_carrier() -> DecisionContent {
    let space = ErasedSpace {
        prefix: [0; 4],
        digest: ContentId::of(b"commitments"),
        revision: 0,
    };
    DecisionContent::Erasure(Erasure {
        spaces: vec![space],
        ..Erasure::default()
    })
}

fn decode_sign_ups(decision: Option<Decision>) -> StoreResult<SignUps> {
    match decision.map(|decision| (decision.content, decision.note)) {
        Some((_, Some(note))) => decode(&note),
        Some((DecisionContent::SignUpCap(count), None)) => Ok(SignUps {
            per_day: Some(count),
            is_closed: false,
        }),
        _ => Ok(SignUps::default()),
    }
}

fn encode(value: &impl Serialize) -> StoreResult<String> {
    serde_json::to_string(value).map_err(|_| corrupt("a decision cannot be serialized as JSON"))
}

fn decode<T: DeserializeOwned>(note: &str) -> StoreResult<T> {
    serde_json::from_str(note).map_err(|_| corrupt("a decision's note is damaged"))
}
