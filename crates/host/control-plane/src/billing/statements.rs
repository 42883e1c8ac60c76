//! Asks the model for a subscription's [`Statement`]. Each `now` is in seconds since 1970.

use billing::reader::Reader;
use billing::statement::{Statement, stated_notices};
use billing::subscription::Subscription;
use jobs::Error;
use minca_hosting::status::StatedNotice;
use minca_hosting::subscription::SubscriptionId;
use store::StoreError;

use super::{Ledgers, RecordBackups};

/// Finds what subscribers and staff are told. It changes no subscription.
pub struct Statements<'a> {
    pub(super) ledgers: Ledgers<'a>,
    pub(super) backups: RecordBackups<'a>,
}

impl Statements<'_> {
    /// See [`Statement::of`].
    pub async fn of(&self, key: &Subscription, now: u64) -> Result<Statement, StoreError> {
        Box::pin(
            self.ledgers
                .ask(key.id, now, |facts| Statement::of(facts, key)),
        )
        .await
    }

    /// Like [`Statements::of`], with only what `reader` may learn. Pages and mails use this.
    pub(crate) async fn for_reader(
        &self,
        reader: Reader,
        key: &Subscription,
        now: u64,
    ) -> Result<Statement, StoreError> {
        Ok(reader.restrict_statement(self.of(key, now).await?))
    }

    /// See [`Statement::without_quote`].
    pub async fn without_quote(
        &self,
        key: &Subscription,
        now: u64,
    ) -> Result<Statement, StoreError> {
        let ledgers = &self.ledgers;
        Box::pin(ledgers.ask(key.id, now, |facts| Statement::without_quote(facts, key))).await
    }

    /// See [`stated_notices`].
    pub(crate) async fn notices(
        &self,
        key: &Subscription,
        now: u64,
    ) -> Result<Vec<StatedNotice>, StoreError> {
        Box::pin(
            self.ledgers
                .ask(key.id, now, |facts| stated_notices(facts, key)),
        )
        .await
    }

    /// Backs up every row that gives the statement for `key` a deletion date. Call this after reading
    /// the statement, and before showing it. See [`RecordBackups::commit_to_dates`].
    pub(crate) async fn commit_to_dates(&self, key: &Subscription) -> Result<(), Error> {
        if let SubscriptionId::Space(space) = key.id
            && !key.is_served()
            && let (_, Some(member)) = Box::pin(self.ledgers.notices.space_service(&space)).await?
        {
            self.backups.commit_to_dates(&member).await?;
        }
        self.backups.commit_to_dates(key).await
    }
}
