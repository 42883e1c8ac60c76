//! Compares the host records with their backups, and checks that the reference host's billing
//! records are imported. Only reads.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use backup::{
    FailedObjects, HostBucket, RecordCounts, RecordMode, RecordPass, Records, ReferenceBilling,
};
use billing::document::BucketSecret;
use billing::policy::Policy;
use minca_record::content_id::ContentId;
use serde::Serialize;
use store::{RecordKind, StoreError};

use server::config::Config;
use server::storage::database::Database;
use server::storage::host_key::{self, HOST_DID_PROPERTY};
use units::plural;

/// The results for the host records.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct RecordReport {
    /// The results by the name of their kind. Empty if neither side has a record.
    pub kinds: BTreeMap<&'static str, RecordCounts>,
    /// The reference host's funds and spent payments that are unreadable or have no ledger entry.
    pub not_imported: u64,
}

impl RecordReport {
    /// One line for each kind of difference that was found.
    pub fn problems(&self) -> Vec<String> {
        let mut lines = Vec::new();
        let mut add = |number, noun: &str, problem: &str| {
            lines.extend((number > 0).then(|| format!("{} {problem}", plural(number, noun))));
        };
        for (kind, counts) in &self.kinds {
            let noun = kind.replace('_', " ");
            for (number, side) in [
                (counts.wrong_in_bucket, "bucket"),
                (counts.wrong_in_database, "database"),
            ] {
                let problem = format!(
                    "missing, outdated or damaged in the {side}. Run `holdfast verify --repair`."
                );
                add(number, &noun, &problem);
            }
            let problem = "without a readable copy of the latest revision: damaged, written by a newer release, or failing to load.";
            add(counts.damaged, &noun, problem);
            add(
                counts.failed,
                &noun,
                "not checked, because the bucket fails the requests.",
            );
        }
        let problem = "of the reference host not imported. See docs/operations/migration.md.";
        add(self.not_imported, "billing record", problem);
        lines
    }
}

/// Compares every host record with its backup. A host may be running. Adds the objects that
/// cannot be read to `failed`.
///
/// # Errors
/// The database is unavailable, the bucket cannot be listed, or there are records and the host key
/// is missing or is another host's.
pub(super) async fn verify(
    config: &Config,
    database: &Database,
    bucket: &HostBucket,
    failed: &mut FailedObjects,
) -> Result<RecordReport> {
    let store = &**database.store();
    let mut report = RecordReport::default();
    let mut has_records = bucket.has_records().await?;
    for kind in RecordKind::ALL {
        has_records |= !store.record_ids(kind, None, 1).await?.is_empty();
    }
    if has_records {
        let records = Records {
            store,
            bucket,
            secret: &checked_secret(config, database).await?,
            // Only a merge uses these two.
            policy: &Policy::paid(),
            now: clock::unix_seconds(),
        };
        let pass = Box::pin(RecordPass::run(&records, RecordMode::Verify)).await?;
        report.kinds = RecordKind::ALL
            .map(|kind| (kind.name(), pass.counts(kind)))
            .into();
        failed.append(pass.failed_objects().clone());
    }
    let reference = ReferenceBilling::read(bucket).await?;
    report.not_imported = reference.unreadable().len() as u64;
    for (id, key) in reference.ledger_keys() {
        let entry = store.ledger_entry(id, &ContentId::of(key.as_bytes())).await;
        report.not_imported += match entry {
            // The comparison has reported the damaged row.
            Err(StoreError::Corrupt(_)) => 0,
            entry => u64::from(entry?.is_none()),
        };
    }
    Ok(report)
}

/// The bucket secret. Fails for another host's key, with which every backup would look damaged.
pub(super) async fn checked_secret(config: &Config, database: &Database) -> Result<BucketSecret> {
    let key_file = config.host_key_file();
    let did = host_key::read_did(&key_file)?.to_string();
    let recorded = database.store().host_property(HOST_DID_PROPERTY).await?;
    ensure!(
        recorded.is_none_or(|recorded| recorded == did),
        "{} is another host's key; check `host-key`",
        key_file.display()
    );
    Ok(host_key::read_bucket_secret(&key_file)?)
}
