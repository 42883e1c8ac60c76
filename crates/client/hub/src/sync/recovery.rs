//! Restores this device's changes that a fork or an access change has withdrawn, and reports the
//! account's other withdrawn changes.

use anyhow::Result;
use minca_client::Notice;
use minca_record::content_id::ContentId;
use minca_record::version::Version;
use units::plural;

use crate::repository::Repository;
use crate::space::{Batch, WithdrawalCause};
use crate::text::{list_some, short_id};

const MAX_VERSIONS_LISTED: usize = 10;

/// Returns whether the device key must be replaced because a copy of this device has written with
/// it. Returns `false` for a revoked key, which is replaced only on request because the revocation
/// was deliberate.
pub(crate) fn is_key_forked(repository: &Repository) -> bool {
    let replica = &repository.replica;
    repository.store.rescue_plan(replica).needs_new_key
        && !replica.is_revoked(&replica.device().did())
}

/// Replaces the device key if a copy of this device wrote with it, and restores the withdrawn
/// batches of changes that need no decision by the user. Also attaches the file contents of
/// withdrawn batches that the folder still needs to a new record. Returns the number of restored
/// batches and the new records. If the key is forked, the caller must disconnect first.
pub(crate) fn recover_withdrawn(repository: &mut Repository) -> Result<(usize, Vec<Version>)> {
    if repository.is_removed() {
        return Ok((0, Vec::new()));
    }
    if is_key_forked(repository) {
        let manual = repository.client.manual();
        manual.replace_device_key(&mut repository.replica)?;
        let notice = Notice::DeviceKeyReplaced.to_string();
        repository.notices().notify(&notice);
    }
    let Repository { store, replica, .. } = repository;
    let plan = store.rescue_plan(replica).unasked(replica);
    let mut records = store.rescue(replica, &plan)?;
    records.extend(store.adopt(replica)?);
    if !plan.batches.is_empty() {
        let changes = plural(plan.batches.len(), "change");
        let mut causes = plan.batches.iter().map(|(_, _, cause)| *cause);
        let reason = if causes.all(|cause| cause == WithdrawalCause::Fork) {
            "this device was copied"
        } else {
            "this account's roles have changed"
        };
        let notice = format!("Restored {changes} withdrawn because {reason}.");
        repository.notices().notify(&notice);
    }
    for (warning, ids) in describe_withdrawn(repository) {
        if repository.replica.mark_reported(&ids)? {
            repository.notices().notify(&format!("{warning}."));
        }
    }
    Ok((plan.batches.len(), records))
}

/// Returns a warning for each device of this account that has withdrawn batches, with the ids of
/// those batches.
pub(crate) fn describe_withdrawn(repository: &Repository) -> Vec<(String, Vec<ContentId>)> {
    let Repository { store, replica, .. } = repository;
    let mut warnings = Vec::new();
    let own = store.rescue_plan(replica).batches;
    if !own.is_empty() {
        let changes = plural(own.len(), "withdrawn change");
        let warning =
            format!("This device keeps {changes} of its own, which `hub reid --rescue` restores");
        warnings.push((warning, own.iter().map(|(id, _, _)| id.version()).collect()));
    }
    let list = |batches: &[&Batch]| {
        let versions: Vec<String> = batches
            .iter()
            .map(|batch| short_id(&batch.frontier()))
            .collect();
        list_some(&versions, MAX_VERSIONS_LISTED)
    };
    for (key, mut batches) in store.withdrawn_elsewhere(replica) {
        let ids = batches.iter().map(|batch| batch.id().version()).collect();
        let mut warning = format!(
            "This account's device {key} has {}: {}. Check each with `hub show`, and bring files back with `hub restore`",
            plural(batches.len(), "withdrawn change"),
            list(&batches)
        );
        batches.retain(|batch| !batch.has_all_packs(replica));
        if !batches.is_empty() {
            warning.push_str(". File contents are missing on this device for ");
            warning.push_str(&list(&batches));
        }
        warnings.push((warning, ids));
    }
    warnings
}
