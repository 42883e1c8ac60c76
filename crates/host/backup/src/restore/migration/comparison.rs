//! Finds what the reference host's database has and a converted bucket lacks.
//!
//! Such a bucket may have been in use, so a merge could undo charges and deletions. The import only
//! adds files to it, and must therefore report everything else.

use std::collections::{BTreeSet, HashMap, HashSet};

use billing::document::decode;
use billing::ledger::Event;
use billing::migration::{OPENING_KEY, ReferenceFund, TERMS_KEY};
use futures::TryStreamExt;
use minca_hosting::attach::open_carry;
use minca_hosting::carry_space::{CarryEntry, CarrySpaceReader};
use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use minca_record::json;
use minca_record::version::{self, Version};

use super::copy::{DatabaseCopy, Document};
use super::database::ReferenceError;
use super::{parse_fund, parse_payment};
use crate::error::BucketError;
use crate::records::Backup;
use crate::restore::{Result, listed_spaces};
use crate::segments::parse_segment;

/// What the reference host's database has and a converted bucket lacks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Comparison {
    /// Versions that the bucket neither has nor supersedes.
    pub versions: u64,
    /// The spaces of those versions.
    pub spaces: u64,
    /// Subscriptions that are missing, or paid until an earlier date.
    pub subscriptions: u64,
    /// Balances that are missing, or were imported before their last change.
    pub balances: u64,
    /// Counted payments of those balances that the ledger lacks.
    pub payments: u64,
    /// Counted payments that are in an imported balance, but not on its ledger. No money is missing,
    /// and a reconciliation lists them as uncertain.
    pub unlisted_payments: u64,
    /// Subscriptions that this host has deleted. Their balances and spaces are still compared.
    pub deleted_subscriptions: u64,
    /// Spaces that this host has deleted.
    pub deleted_spaces: u64,
}

impl Comparison {
    /// Whether the bucket lacks data or money that this host has not deleted.
    pub fn is_incomplete(&self) -> bool {
        self.versions + self.subscriptions + self.balances + self.payments > 0
    }
}

impl DatabaseCopy<'_> {
    /// Compares the database with the bucket. Changes nothing.
    pub(super) async fn compare(&self) -> Result<Comparison> {
        let mut found = Comparison::default();
        let kind = Document::Fund;
        let mut funds = HashMap::new();
        let mut documents = kind.read(self.database);
        while let Some((id, content)) = documents.try_next().await? {
            let (id, fund) =
                parse_fund(&kind.name(&id), &content).ok_or_else(|| kind.invalid(&id))?;
            funds.insert(id, fund);
        }

        let mut spaces: BTreeSet<ContentId> = listed_spaces(self.bucket).try_collect().await?;
        let mut is_empty = funds.is_empty();
        let kind = Document::Subscription;
        let mut documents = kind.read(self.database);
        while let Some((id, content)) = documents.try_next().await? {
            is_empty = false;
            let old =
                decode(&kind.key(&id), &content, self.secret).map_err(|_| kind.invalid(&id))?;
            match self
                .bucket
                .subscription_backup(&old.id, self.secret)
                .await?
            {
                Backup::Deleted(_) => found.deleted_subscriptions += 1,
                // With a balance, the date is only an estimate.
                Backup::Present(own)
                    if own.paid_until >= old.paid_until || funds.contains_key(&old.id) => {}
                _ => found.subscriptions += 1,
            }

            if let Some(Ok(carry)) = old.carry.as_ref().map(open_carry) {
                self.add_named_spaces(&carry.reader, &mut spaces).await?;
            } else if let Some(pass) = old.self_funded_pass() {
                spaces.insert(pass.space().id());
            }
        }
        // A database without its log would match every bucket.
        if is_empty {
            return Err(ReferenceError::NoHostData.into());
        }

        let mut imported = HashSet::new();
        for (id, fund) in &funds {
            if self.has_balance(id, fund).await? {
                imported.insert(*id);
            } else {
                found.balances += 1;
            }
        }

        let kind = Document::SpentPayment;
        let mut documents = kind.read(self.database);
        while let Some((key, content)) = documents.try_next().await? {
            let (id, key) = parse_payment(&key, &content).ok_or_else(|| kind.invalid(&key))?;
            let entry = self.bucket.ledger_entry_backup(&id, &key, self.secret);
            if entry.await?.is_some() {
                continue;
            }
            if imported.contains(&id) {
                found.unlisted_payments += 1;
            } else {
                found.payments += 1;
            }
        }

        for space in spaces {
            self.compare_space(&space, &mut found).await?;
        }
        Ok(found)
    }

    /// Adds a carry space, and the spaces that its passes in the database name.
    async fn add_named_spaces(
        &self,
        carry: &CarrySpaceReader,
        spaces: &mut BTreeSet<ContentId>,
    ) -> Result<()> {
        let space = carry.space();
        spaces.insert(space);
        let mut versions = self.database.versions(&space);
        while let Some(bytes) = versions.try_next().await? {
            if let Ok(value) = json::from_slice(&bytes, json::MAX_PARSE_DEPTH)
                && let Ok(version) = version::check(value, space)
                && let Ok(CarryEntry::Pass(pass)) = carry.read(&version)
            {
                spaces.insert(pass.space().id());
            }
        }
        Ok(())
    }

    /// Whether the ledger of `id` was opened with `fund`, or with a later state of it.
    async fn has_balance(&self, id: &SubscriptionId, fund: &ReferenceFund) -> Result<bool> {
        let read = |key| self.bucket.ledger_entry_backup(id, key, self.secret);
        let Some((terms, opening)) = read(TERMS_KEY).await?.zip(read(OPENING_KEY).await?) else {
            return Ok(false);
        };
        Ok(terms.at > fund.written_at()
            || matches!(opening.event, Event::Opening(opening) if opening.amount == fund.amount()))
    }

    async fn compare_space(&self, space: &ContentId, found: &mut Comparison) -> Result<()> {
        // Each version's record and `seq`. Nothing supersedes a retained version.
        let mut lacking = HashMap::new();
        let mut versions = self.database.versions(space);
        while let Some(bytes) = versions.try_next().await? {
            // No import could serve a malformed version.
            if let Ok(value) = json::from_slice(&bytes, json::MAX_PARSE_DEPTH - 2)
                && let Ok(version) = Version::from_json(value)
            {
                let seq = if version.retain() {
                    u64::MAX
                } else {
                    version.seq()
                };
                lacking.insert(version.id(), (record_of(&version), seq));
            }
        }
        if lacking.is_empty() {
            return Ok(());
        }

        let segments = self.bucket.list_segments(space).await?;
        if segments.is_empty() && !self.store.tombstones(&[*space]).await?.is_empty() {
            found.deleted_spaces += 1;
            return Ok(());
        }

        let mut latest = HashMap::new();
        for segment in segments {
            let read = self
                .bucket
                .get_segment(space, &segment.writer, &segment.name);
            let entries = match read.await {
                Err(BucketError::NotFound | BucketError::CorruptSegment) => None,
                bytes => parse_segment(&bytes?),
            };
            for version in entries.into_iter().flatten().flat_map(Version::from_json) {
                lacking.remove(&version.id());
                let seq = latest.entry(record_of(&version)).or_insert(0);
                *seq = version.seq().max(*seq);
            }
        }

        // Compaction drops superseded versions.
        lacking.retain(|_, (record, seq)| Some(&*seq) >= latest.get(record));
        found.versions += lacking.len() as u64;
        found.spaces += u64::from(!lacking.is_empty());
        Ok(())
    }
}

fn record_of(version: &Version) -> ContentId {
    ContentId::of(version.key().as_bytes())
}
