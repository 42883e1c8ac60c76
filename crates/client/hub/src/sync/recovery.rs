//! Restores this device's changes that a fork or an access change has withdrawn.

use anyhow::Result;
use minca_client::Notice;
use minca_record::version::Version;
use units::plural;

use crate::repository::Repository;
use crate::space::WithdrawalCause;

/// Returns whether the device key must be replaced because a copy of this device has written with it.
/// Returns `false` for a revoked key, which is replaced only on request because the revocation was
/// deliberate.
pub(crate) fn is_key_forked(repository: &Repository) -> bool {
    let replica = &repository.replica;
    repository.store.rescue_plan(replica).needs_new_key
        && !replica.is_revoked(&replica.device().did())
}

/// Replaces the device key if a copy of this device wrote with it, and restores the withdrawn batches of
/// changes that need no decision by the user. Also attaches the file contents of withdrawn
/// batches that the folder still needs to a new record. Returns the number of restored batches and the
/// new records. If the key is forked, the caller must disconnect first.
pub(crate) fn recover_withdrawn(repository: &mut Repository) -> Result<(usize, Vec<Version>)> {
    if repository.is_removed() {
        return Ok((0, Vec::new()));
    }
    if is_key_forked(repository) {
        let manual = repository.client.manual();
        manual.replace_device_key(&mut repository.replica)?;
        let notice = Notice::DeviceKeyReplaced.to_string();
        repository.console().notify(&notice);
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
        repository.console().notify(&notice);
    }
    Ok((plan.batches.len(), records))
}
