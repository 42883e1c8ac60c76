//! Checks that the database and the bucket have the same ledgers, that each stored balance follows
//! from its entries, and that the reference host's billing records are imported.

use std::collections::HashSet;

use anyhow::Result;
use bucket::{Bucket, ReferenceBilling};
use minca_hosting::billing::{Entry, LedgerState};
use minca_hosting::document::BucketSecret;
use minca_hosting::subscription::SubscriptionId;
use serde::Serialize;
use store::Store;

use super::PAGE_SIZE;
use super::subscriptions::checked_secret;
use server::config::Config;
use server::random::random;
use server::storage::database::Database;
use units::plural;

/// The results for all ledgers. Differences that were repaired count only in `repaired`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct LedgerReport {
    /// Entries in the database.
    pub entries: u64,
    /// Entries that are recorded as backed up, but have no readable copy in the bucket.
    pub missing_from_bucket: u64,
    /// Entries that only the bucket has.
    pub missing_from_database: u64,
    /// Entries in the bucket that are damaged or have a newer format.
    pub unreadable: u64,
    /// Stored balances that differ from the fold of their entries.
    pub wrong_balances: u64,
    /// The reference host's funds and spent payments that are unreadable or have no ledger entry.
    pub not_imported: u64,
    /// Ledgers that `--repair` changed.
    pub repaired: u64,
}

impl LedgerReport {
    /// One line for each kind of difference that was found.
    pub(super) fn problems(&self) -> Vec<String> {
        let mut lines = Vec::new();
        let mut add = |number, noun, problem: &str| {
            lines.extend((number > 0).then(|| format!("{} {problem}", plural(number, noun))));
        };
        let (entry, repair) = ("ledger entry", "Run `holdfast verify --repair`.");
        let problem = format!("missing from the bucket. {repair}");
        add(self.missing_from_bucket, entry, &problem);
        let problem = format!("missing from the database. {repair}");
        add(self.missing_from_database, entry, &problem);
        let problem = "unreadable in the bucket: damaged, or written by a newer release.";
        add(self.unreadable, entry, problem);
        let problem = format!("inconsistent with the ledger. {repair}");
        add(self.wrong_balances, "stored balance", &problem);
        let problem = "of the reference host not imported. See docs/operations/migration.md.";
        add(self.not_imported, "billing record", problem);
        lines
    }
}

/// The comparison of one ledger's two copies.
struct Comparison {
    entries: u64,
    missing_from_bucket: Vec<Entry>,
    missing_from_database: Vec<Entry>,
    unreadable: u64,
    is_balance_wrong: bool,
}

/// Compares every ledger, and repairs the differences if `should_repair`.
pub(super) async fn verify(
    config: &Config,
    database: &Database,
    bucket: &Bucket,
    should_repair: bool,
) -> Result<LedgerReport> {
    let store = &**database.store();
    let mut ids = bucket.ledger_ids().await?;
    let mut page = store.ledger_ids(None, PAGE_SIZE).await?;
    while let Some(last) = page.last().copied() {
        ids.extend(page);
        page = store.ledger_ids(Some(&last), PAGE_SIZE).await?;
    }
    let mut report = LedgerReport::default();
    if !ids.is_empty() {
        let secret = checked_secret(config, database).await?;
        for id in &ids {
            let mut found = Comparison::read(store, bucket, &secret, id).await?;
            if should_repair && found.repair(store, bucket, &secret, id).await? {
                report.repaired += 1;
                found = Comparison::read(store, bucket, &secret, id).await?;
            }
            report.entries += found.entries;
            report.missing_from_bucket += found.missing_from_bucket.len() as u64;
            report.missing_from_database += found.missing_from_database.len() as u64;
            report.unreadable += found.unreadable;
            report.wrong_balances += u64::from(found.is_balance_wrong);
        }
    }
    let reference = ReferenceBilling::read(bucket).await?;
    report.not_imported = reference.unreadable().len() as u64;
    for (id, key) in reference.ledger_keys() {
        let entries = store.ledger_entries(id).await?;
        report.not_imported += u64::from(entries.iter().all(|entry| entry.key != key));
    }
    Ok(report)
}

impl Comparison {
    /// A running host commits an entry, writes it to the bucket and marks it as backed up. The
    /// order of these reads ensures that no step of that looks like a difference.
    async fn read(
        store: &Store,
        bucket: &Bucket,
        secret: &BucketSecret,
        id: &SubscriptionId,
    ) -> Result<Comparison> {
        let before = store.ledger_entries(id).await?;
        let pending = store.ledger_entries_to_back_up(id).await?;
        let state = store.ledger_state(id).await?;
        let backup = bucket.ledger_backup(id, Vec::new(), secret).await?;
        let after = store.ledger_entries(id).await?;
        let is_unchanged = before.len() == after.len();
        Ok(Comparison {
            entries: after.len() as u64,
            missing_from_bucket: without(without(before, &pending), &backup.new_entries),
            missing_from_database: without(backup.new_entries, &after),
            unreadable: backup.unreadable,
            is_balance_wrong: is_unchanged && state != LedgerState::fold(after),
        })
    }

    /// Returns whether there was anything to repair.
    async fn repair(
        &self,
        store: &Store,
        bucket: &Bucket,
        secret: &BucketSecret,
        id: &SubscriptionId,
    ) -> Result<bool> {
        let needs_merge = self.is_balance_wrong || !self.missing_from_database.is_empty();
        if needs_merge {
            let entries = &self.missing_from_database;
            store.merge_into_ledger(id, entries, true).await?;
        }
        for entry in &self.missing_from_bucket {
            bucket
                .put_ledger_entry(id, entry, secret, random()?)
                .await?;
        }
        Ok(needs_merge || !self.missing_from_bucket.is_empty())
    }
}

fn without(mut entries: Vec<Entry>, others: &[Entry]) -> Vec<Entry> {
    let keys: HashSet<&str> = others.iter().map(|entry| entry.key.as_str()).collect();
    entries.retain(|entry| !keys.contains(entry.key.as_str()));
    entries
}
