//! Converts a bucket of the protocol's reference implementation (the *reference host*) to
//! Holdfast's layout (08 §15), so that an ordinary restore can load it.
//!
//! Everything is read before anything is written, and every write can be repeated. A marker exists
//! while the conversion is incomplete. Segments, files, and the reference host's records of
//! balances and credited payments stay in place.
//!
//! The reference host's bucket is optional, and one that was added late is incomplete. `database`
//! reads that host's own database, and `copy` completes the bucket from it before the conversion.
//! After the conversion, `comparison` finds what the bucket lacks.

mod comparison;
mod copy;
mod database;

use std::collections::{BTreeMap, BTreeSet};

use billing::document::{BucketSecret, SUBSCRIPTIONS_PREFIX};
use billing::ledger::Entry;
use billing::migration::{OPENING_KEY, ReferenceFund, spent_payment};
use billing::policy::Policy;
use billing::subscription::Subscription;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, future, stream};
use minca_hosting::attach::open_carry;
use minca_hosting::billing::Money;
use minca_hosting::carry_space::{CarryEntry, CarrySpaceReader};
use minca_hosting::subscription::SubscriptionId;
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::{hex, version};
use store::Watermark;

use crate::error::BucketError;
use crate::host_bucket::{HostBucket, ReadOutcome};
use crate::keys::{self, WriterId};
use crate::metadata::SpaceMetadata;
use crate::records::{Backup, escape, parse_document_id, random};
use crate::segments::{SegmentBudget, parse_segment};
use crate::strays::is_left_by_system;

pub use comparison::Comparison;
pub use copy::CopyReport;
pub(super) use copy::DatabaseCopy;
pub use database::{ReferenceDatabase, ReferenceError};

/// The marker's content while the bucket has only a part of the reference host's database.
const COPYING: &str = r#"{"copying":true}"#;

/// The marker's content while the bucket is ready for the conversion, or partly converted.
const CONVERTING: &str = "{}";

/// The size limit in bytes of an object that records a balance or a credited payment. Larger
/// objects are not read.
const MAX_DOCUMENT_BYTES: u64 = 4 << 20;

const CONCURRENT_REQUESTS: usize = 16;

/// The revision that converted documents get. The documents of the protocol's reference
/// implementation have no revision and count as 0, so the converted ones supersede them.
const FIRST_REVISION: u64 = 1;

/// The balances and credited payments that the protocol's reference implementation stored in the
/// bucket.
#[derive(Debug, Default)]
pub struct ReferenceBilling {
    funds: BTreeMap<SubscriptionId, ReferenceFund>,
    /// For each payment that was already credited, the subscription and the key of the ledger entry
    /// that records the payment.
    payments: Vec<(SubscriptionId, String)>,
    unreadable: Vec<String>,
}

/// The data from a bucket of the protocol's reference implementation, ready to be converted to
/// Holdfast's layout.
#[derive(Debug)]
pub struct Migration {
    billing: ReferenceBilling,
    subscriptions: BTreeMap<SubscriptionId, Subscription>,
    /// The store writers of every space that has segments or files.
    writers: BTreeMap<ContentId, BTreeSet<WriterId>>,
    /// The spaces that a subscription or a pass names.
    named: BTreeSet<ContentId>,
    /// The constitutions of the spaces in `writers` that a subscription or a pass names.
    spaces: BTreeMap<ContentId, Constitution>,
    detached_subscriptions: u64,
    missing_files: u64,
    unreadable: Vec<String>,
}

/// A summary of what a bucket of the protocol's reference implementation contains.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MigrationReport {
    /// Spaces that have data and that a subscription or pass names.
    pub spaces: u64,
    /// Spaces that have data but no readable pass. They stay in the bucket and are not hosted.
    pub unnamed_spaces: u64,
    /// Subscriptions whose carry invite or pass is invalid. The conversion removes that invite or
    /// pass.
    pub detached_subscriptions: u64,
    /// The files that versions name and the bucket lacks. See [`Migration::count_missing_files`].
    pub missing_files: u64,
    /// The number of subscription balances in the bucket.
    pub funds: u64,
    /// The sum of all subscription balances. An overdraft counts as negative.
    pub total_balance: Money,
    /// The number of payments that the protocol's reference implementation has credited.
    pub spent_payments: u64,
    /// The keys of the objects that cannot be read, sorted. They identify tenants: do not log them.
    pub unreadable: Vec<String>,
}

impl HostBucket {
    /// Whether the protocol's reference implementation wrote this bucket, and the conversion to
    /// Holdfast's layout has not been completed.
    pub async fn needs_migration(&self) -> Result<bool, BucketError> {
        match self
            .objects()
            .get(keys::MIGRATION, MAX_DOCUMENT_BYTES)
            .await
        {
            Err(BucketError::NotFound) => {}
            marker => return marker.map(|_| true),
        }
        // Look for the reference implementation's data first, and for Holdfast's second. A running
        // Holdfast also writes subscriptions to the reference implementation's keys, but only after
        // it has written its own revision objects. So if the first check finds a subscription that
        // Holdfast wrote, the second check finds Holdfast's objects, and the bucket is not mistaken
        // for one that needs conversion.
        Ok(self.has_reference_data().await? && !self.has_own_data().await?)
    }

    /// Whether a copy of the reference host's database into this bucket was interrupted.
    pub(super) async fn has_partial_copy(&self) -> Result<bool, BucketError> {
        let marker = self.objects().get(keys::MIGRATION, MAX_DOCUMENT_BYTES);
        match marker.await {
            Err(BucketError::NotFound) => Ok(false),
            marker => Ok(marker?.is_none_or(|marker| marker != CONVERTING)),
        }
    }

    /// Returns the names of the objects below `folder`, except for junk files that the operating
    /// system or a file manager has left there.
    async fn document_names(&self, folder: &str) -> Result<BTreeSet<String>, BucketError> {
        let names = if folder == keys::SPENT_PAYMENTS {
            self.objects().list_parsed(folder, |name, _| {
                (!is_left_by_system(name)).then(|| name.to_owned())
            })
        } else {
            // The listing decodes `%3A` to a colon, but these keys contain a literal `%3A`, so
            // escape the names again.
            self.objects().list_parsed(folder, |name, _| {
                (!is_left_by_system(name)).then(|| escape(name))
            })
        };
        names.try_collect().await
    }

    /// Parses every document below `folder` from its name and content. Adds the keys of the invalid
    /// ones to `unreadable`.
    async fn read_documents<T>(
        &self,
        folder: &str,
        parse: fn(&str, &[u8]) -> Option<T>,
        unreadable: &mut Vec<String>,
    ) -> Result<Vec<T>, BucketError> {
        let read = |name: String| async move {
            let key = format!("{folder}/{name}");
            let parse = |bytes: Bytes| parse(&name, &bytes);
            let outcome = self
                .objects()
                .get_parsed(&key, MAX_DOCUMENT_BYTES, parse)
                .await?;
            Ok::<_, BucketError>((key, outcome))
        };

        let names = stream::iter(self.document_names(folder).await?);
        let mut reads = names.map(read).buffer_unordered(CONCURRENT_REQUESTS);
        let mut documents = Vec::new();
        while let Some((key, outcome)) = reads.try_next().await? {
            match outcome {
                ReadOutcome::Valid(document) => documents.push(document),
                ReadOutcome::Missing | ReadOutcome::Corrupt => unreadable.push(key),
            }
        }
        Ok(documents)
    }
}

impl ReferenceBilling {
    /// Reads all balances and credited payments that the protocol's reference implementation
    /// stored.
    pub async fn read(bucket: &HostBucket) -> Result<ReferenceBilling, BucketError> {
        let mut unreadable = Vec::new();
        let funds = bucket.read_documents(keys::FUNDS, parse_fund, &mut unreadable);
        let funds = funds.await?.into_iter().collect();
        let payments = bucket.read_documents(keys::SPENT_PAYMENTS, parse_payment, &mut unreadable);
        Ok(ReferenceBilling {
            funds,
            payments: payments.await?,
            unreadable,
        })
    }

    /// Returns the subscription id and the key of each ledger entry that stands for an imported
    /// balance or for an imported payment.
    pub fn ledger_keys(&self) -> impl Iterator<Item = (&SubscriptionId, &str)> {
        let payments = self.payments.iter().map(|(id, key)| (id, key.as_str()));
        self.funds
            .keys()
            .map(|id| (id, OPENING_KEY))
            .chain(payments)
    }

    /// The keys of the objects that cannot be read.
    pub fn unreadable(&self) -> &[String] {
        &self.unreadable
    }

    fn entries(&self, policy: &Policy, now: u64) -> Vec<(SubscriptionId, Entry)> {
        let mut entries = Vec::new();
        for (id, fund) in &self.funds {
            entries.extend(fund.entries(id, policy, now).map(|entry| (*id, entry)));
        }
        for (id, key) in &self.payments {
            entries.push((*id, spent_payment(key, now)));
        }
        entries
    }
}

impl Migration {
    /// Reads the subscriptions, the billing records and the passes in every carry space, and lists
    /// the whole bucket. Changes nothing.
    pub async fn read(
        bucket: &HostBucket,
        secret: &BucketSecret,
    ) -> Result<Migration, BucketError> {
        let mut migration = Migration {
            billing: ReferenceBilling::read(bucket).await?,
            subscriptions: BTreeMap::new(),
            writers: BTreeMap::new(),
            named: BTreeSet::new(),
            spaces: BTreeMap::new(),
            detached_subscriptions: 0,
            missing_files: 0,
            unreadable: Vec::new(),
        };

        let mut keys = bucket.objects().list_keys();
        while let Some(key) = keys.try_next().await? {
            if let Some((space, writer)) = parse_writer(&key) {
                migration.writers.entry(space).or_default().insert(writer);
            }
        }

        for name in bucket.document_names(SUBSCRIPTIONS_PREFIX).await? {
            let backup = match parse_document_id(&name) {
                Some(id) => bucket.subscription_backup(&id, secret).await?,
                None => Backup::Unreadable(None),
            };
            if let Backup::Present(subscription) = backup {
                migration.add(bucket, subscription).await?;
            } else {
                let key = format!("{SUBSCRIPTIONS_PREFIX}/{name}");
                migration.unreadable.push(key);
            }
        }
        Ok(migration)
    }

    async fn add(
        &mut self,
        bucket: &HostBucket,
        mut subscription: Subscription,
    ) -> Result<(), BucketError> {
        if let Some(Ok(carry)) = subscription.carry.as_ref().map(open_carry) {
            self.add_space(&carry.constitution);
            self.add_passes(bucket, &carry.reader).await?;
        } else if let Some(pass) = subscription.self_funded_pass() {
            self.add_space(pass.space());
        } else {
            // Remove any invalid invite or pass. The subscription's status then tells the devices
            // to send a new one.
            self.detached_subscriptions += u64::from(subscription.detach());
        }
        self.subscriptions.insert(subscription.id, subscription);
        Ok(())
    }

    /// Adds the space that each pass in a carry space names. Superseded passes are included,
    /// because only the worker can judge which passes stand. The sweep later releases a restored
    /// space that has no standing pass.
    async fn add_passes(
        &mut self,
        bucket: &HostBucket,
        reader: &CarrySpaceReader,
    ) -> Result<(), BucketError> {
        let space = reader.space();
        for segment in bucket.list_segments(&space).await? {
            let writer = &segment.writer;
            let name = &segment.name;
            let versions = match bucket.get_segment(&space, writer, name).await {
                Err(BucketError::NotFound | BucketError::CorruptSegment) => None,
                bytes => parse_segment(&bytes?),
            };
            let Some(versions) = versions else {
                let key = keys::segment(&space, writer, &name.to_string());
                self.unreadable.push(key);
                continue;
            };

            for value in versions {
                if let Ok(version) = version::check(value, space)
                    && let Ok(CarryEntry::Pass(pass)) = reader.read(&version)
                {
                    self.add_space(pass.space());
                }
            }
        }
        Ok(())
    }

    fn add_space(&mut self, space: &Constitution) {
        self.named.insert(space.id());
        if self.writers.contains_key(&space.id()) {
            self.spaces.insert(space.id(), space.clone());
        }
    }

    /// Reads the segments of all spaces, to count the files that the bucket lacks.
    pub async fn count_missing_files(&mut self, bucket: &HostBucket) -> Result<(), BucketError> {
        let budget = &SegmentBudget::for_reads();
        let spaces: Vec<ContentId> = self.writers.keys().copied().collect();
        let rehearse = |space| async move { bucket.rehearse_space(&space, budget).await };
        let rehearsals = stream::iter(spaces).map(rehearse);
        self.missing_files = rehearsals
            .buffer_unordered(CONCURRENT_REQUESTS)
            .try_fold(0, |sum, found| future::ok(sum + found.absent_files))
            .await?;
        Ok(())
    }

    /// Summarizes the data that was read for the conversion.
    pub fn report(&self) -> MigrationReport {
        let funds = self.billing.funds.values();
        let unreadable: BTreeSet<_> = self
            .unreadable
            .iter()
            .chain(&self.billing.unreadable)
            .collect();
        MigrationReport {
            spaces: self.spaces.len() as u64,
            unnamed_spaces: (self.writers.len() - self.spaces.len()) as u64,
            detached_subscriptions: self.detached_subscriptions,
            missing_files: self.missing_files,
            funds: funds.len() as u64,
            total_balance: funds.fold(Money::ZERO, |sum, fund| sum + fund.amount()),
            spent_payments: self.billing.payments.len() as u64,
            unreadable: unreadable.into_iter().cloned().collect(),
        }
    }

    /// Converts the bucket to Holdfast's layout. The protocol's reference implementation cannot use
    /// the bucket afterwards. `now` is in Unix seconds.
    ///
    /// `database` has the database's current checkpoint. The bucket gets a later checkpoint, so the
    /// database counts as rolled back and no host serves before the converted data is restored.
    ///
    /// # Errors
    /// [`BucketError::InvalidDocument`], before any change, if an object was unreadable. After any
    /// other error, repeat both `Migration::read` and this call.
    pub async fn write(
        mut self,
        bucket: &HostBucket,
        secret: &BucketSecret,
        policy: &Policy,
        database: Watermark,
        now: u64,
    ) -> Result<(), BucketError> {
        if !self.report().unreadable.is_empty() {
            return Err(BucketError::InvalidDocument(
                "some of the reference host's objects are unreadable",
            ));
        }

        for (id, fund) in &self.billing.funds {
            if fund.amount() > Money::ZERO {
                let new = Subscription::new(*id, now);
                self.subscriptions.entry(*id).or_insert(new);
            }
            if let Some(subscription) = self.subscriptions.get_mut(id)
                && fund.determines_paid_until()
            {
                subscription.paid_until = 0;
            }
        }

        bucket.put(keys::MIGRATION, CONVERTING).await?;
        // Mark the store writers of the reference implementation as this host's own, so that their
        // objects can be adopted, compacted and deleted.
        for_each(self.writers, |(space, writers)| async move {
            for writer in &writers {
                bucket
                    .put_writer_marker(&space, writer, now, Some(FIRST_REVISION))
                    .await?;
            }
            Ok(())
        })
        .await?;

        for_each(self.spaces, |(space, constitution)| async move {
            let metadata = SpaceMetadata {
                space,
                constitution: constitution.canonical(),
                read_key: constitution.read_key().copied(),
                revision: FIRST_REVISION,
                by_operator: false,
            };
            bucket.put_metadata(&metadata).await.map(drop)
        })
        .await?;

        for_each(self.subscriptions, |(_, mut subscription)| async move {
            subscription.revision = FIRST_REVISION;
            bucket.put_subscription(&subscription, secret).await
        })
        .await?;

        let entries = self.billing.entries(policy, now);
        for_each(entries, |(id, entry)| async move {
            bucket.put_ledger_entry(&id, &entry, secret).await
        })
        .await?;

        // Record the current time as a heartbeat (the last time at which the host was running). A
        // long delay until the host's first start then counts as an outage.
        bucket.put_heartbeat(now, secret, random()?).await?;
        bucket.require_recovery(database).await?;
        bucket.delete(keys::MIGRATION).await
    }
}

async fn for_each<T, F: Future<Output = Result<(), BucketError>>>(
    items: impl IntoIterator<Item = T>,
    write: impl FnMut(T) -> F,
) -> Result<(), BucketError> {
    let writes = stream::iter(items).map(write);
    let writes = writes.buffer_unordered(CONCURRENT_REQUESTS);
    writes.try_collect().await
}

fn parse_fund(name: &str, content: &[u8]) -> Option<(SubscriptionId, ReferenceFund)> {
    Some((parse_document_id(name)?, ReferenceFund::parse(content)?))
}

fn parse_payment(name: &str, content: &[u8]) -> Option<(SubscriptionId, String)> {
    let id = SubscriptionId::parse(str::from_utf8(content).ok()?).ok()?;
    Some((id, name.to_owned()))
}

/// The space and store writer in the key of a segment or file.
fn parse_writer(key: &str) -> Option<(ContentId, WriterId)> {
    let parts: Vec<&str> = key.split('/').collect();
    let ([space, writer, _] | [keys::FILES, space, writer, _]) = parts[..] else {
        return None;
    };
    Some((ContentId::parse(space).ok()?, hex::decode_exact(writer)?))
}
