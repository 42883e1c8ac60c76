//! Keeps withdrawn batches of changes available. A *rescue* returns this device's withdrawn batches
//! to the folder's latest version. An *adoption* attaches the file contents of withdrawn batches
//! that this version depends on to a new record, so that hosts store them.

use std::collections::{BTreeMap, HashSet};

use hub_core::Frontier;
use minca_client::advanced::replica::Replica;
use minca_client::error::WriteError;
use minca_record::did::Did;
use minca_record::version::Version;

use super::format::{COLLECTION, Manifest};
use super::pack::PackFile;
use super::receive::{is_from_account, is_signed_with_own_key};
use super::{Batch, RecordId, SpaceError, Store, check_writable};

/// The reason that a batch was withdrawn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WithdrawalCause {
    /// A copy of the device wrote with the same key (03 §6.5).
    Fork,
    /// The device key was revoked.
    Revocation,
    /// The account was removed, lost a role or stepped down, or its join was undone.
    Removal,
}

/// This device's withdrawn batches of changes that the folder's latest version no longer includes,
/// and that `Store::rescue` can bring back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RescuePlan {
    /// For each batch: its last record, its number of file operations, and the reason why it was
    /// withdrawn.
    pub batches: Vec<(RecordId, usize, WithdrawalCause)>,
    /// The device key can no longer write, and must be replaced before the rescue.
    pub needs_new_key: bool,
}

impl Batch {
    /// Returns whether this device has all packs that the batch attaches.
    pub fn has_all_packs(&self, replica: &Replica) -> bool {
        let files = replica.sync().files();
        self.packs
            .iter()
            .all(|pack| files.is_complete(&pack.reference().id))
    }
}

impl RescuePlan {
    /// Reduces the plan to the batches that this device may restore without asking the user. The
    /// list is empty while the device cannot write.
    pub fn unasked(mut self, replica: &mut Replica) -> RescuePlan {
        self.batches.retain(|(id, _, _)| {
            let version = replica.store().get(&id.version());
            version.is_some_and(|version| replica.may_restore_unasked(&version))
        });
        if !self.batches.is_empty() && check_writable(replica).is_err() {
            self.batches.clear();
        }
        self
    }
}

impl Store {
    /// Returns the withdrawn batches of this account's other devices, by their signing key. No
    /// rescue includes them, because such a device may be stolen.
    pub fn withdrawn_elsewhere(&self, replica: &Replica) -> BTreeMap<String, Vec<&Batch>> {
        let mut by_key: BTreeMap<String, Vec<&Batch>> = BTreeMap::new();
        for batch in self.state.batches.values() {
            if !batch.is_in_head
                && batch.has_content()
                && is_from_account(replica, batch.id)
                && let Some(version) = replica.store().get(&batch.id.version())
                && !replica.is_signed_here(&version)
                && let Some(key) = version.author().as_str()
            {
                by_key.entry(key.to_owned()).or_default().push(batch);
            }
        }
        by_key
    }

    /// Counts the batches that [`withdrawn_elsewhere`](Store::withdrawn_elsewhere) returns.
    pub fn count_withdrawn_elsewhere(&self, replica: &Replica) -> usize {
        let by_key = self.withdrawn_elsewhere(replica);
        by_key.values().map(Vec::len).sum()
    }

    /// Returns whether `version` includes a withdrawn batch of this account that only the user may
    /// restore.
    pub fn includes_stopped_batch(&self, replica: &Replica, version: &Frontier) -> bool {
        if *version == self.head || self.history.includes(&self.head, version) != Ok(false) {
            return false;
        }
        self.state.batches.values().any(|batch| {
            !batch.is_in_head
                && batch.op_count > 0
                && is_from_account(replica, batch.id)
                && self.history.includes(version, &batch.frontier()) == Ok(true)
                && replica
                    .store()
                    .get(&batch.id.version())
                    .is_some_and(|record| !replica.may_restore_unasked(&record))
        })
    }

    /// Lists the batches to [rescue](Store::rescue), as of the last refresh.
    pub fn rescue_plan(&self, replica: &Replica) -> RescuePlan {
        let account = replica.device().account().did();
        let forks = replica.gatekeeper().forks();
        let cause = |key: &Did, position: u64| {
            let revocations = replica.gatekeeper().history().revoked(key, &account);
            let is_forked = forks.iter().any(|(writer, collection, from, _)| {
                *writer == *key.to_string() && *collection == *COLLECTION && *from <= position
            });
            match (revocations.is_empty(), is_forked) {
                (false, _) => Some(WithdrawalCause::Revocation),
                (true, true) => Some(WithdrawalCause::Fork),
                (true, false) => None,
            }
        };
        let plan = |batch: &Batch| {
            let version = replica.store().get(&batch.id.version())?;
            let key = Did::parse(version.author().as_str()?).ok()?;
            let cause = cause(&key, version.log().n).unwrap_or(WithdrawalCause::Removal);
            // Another copy of this device may have signed the batch with the same key. After a
            // fork, restore that copy's batches too, because the copy may be on a lost disk. After
            // a revocation or a removal, restore only the batches that this device wrote, because a
            // thief may have the other copy.
            let is_wanted = cause == WithdrawalCause::Fork || replica.store().is_own(&version.id());
            is_wanted.then_some((batch.id, batch.op_count, cause))
        };
        let withdrawn = self.state.batches.values().filter(|batch| {
            !batch.is_in_head && batch.has_content() && is_signed_with_own_key(replica, batch.id)
        });
        RescuePlan {
            batches: withdrawn.filter_map(plan).collect(),
            needs_new_key: replica.needs_key_rotation()
                || cause(&replica.device().did(), u64::MAX).is_some(),
        }
    }

    /// Brings the plan's withdrawn batches back into the folder's latest version, by writing an
    /// empty batch that depends on them. Then [adopts](Store::adopt) their file contents, so that
    /// hosts store them. Returns the new records.
    ///
    /// # Errors
    /// [`SpaceError::ReadOnly`], or [`SpaceError::Write`] if the device key cannot write.
    pub fn rescue(
        &mut self,
        replica: &mut Replica,
        plan: &RescuePlan,
    ) -> Result<Vec<Version>, SpaceError> {
        if plan.batches.is_empty() {
            return Ok(Vec::new());
        }
        let manifest = Manifest {
            deps: plan.batches.iter().map(|(id, _, _)| *id).collect(),
            ..Manifest::default()
        };
        let batch = self.begin(replica, &Frontier::default())?;
        let mut versions = self.write_batch(replica, batch, manifest)?;
        versions.extend(self.adopt(replica)?);
        Ok(versions)
    }

    /// Writes a batch that attaches the packs (bundles of file contents) which the folder's history
    /// needs but only withdrawn batches attach. Hosts do not fetch the files of withdrawn versions,
    /// so they would otherwise lack these packs. Returns the new records: none if there are no such
    /// packs, or if this device is not allowed to write.
    ///
    /// # Errors
    /// [`SpaceError::Write`].
    pub fn adopt(&mut self, replica: &mut Replica) -> Result<Vec<Version>, SpaceError> {
        let packs = |filter: fn(&Batch) -> bool| {
            let batches = self.state.batches.values();
            let batches = batches.filter(move |batch| filter(batch));
            batches.flat_map(|batch| batch.packs.iter().copied())
        };
        let mut attached: HashSet<_> = packs(Batch::is_standing)
            .map(|pack| pack.reference())
            .collect();
        let is_new = |pack: &PackFile| attached.insert(pack.reference());
        let manifest = Manifest {
            packs: packs(Batch::is_in_head).filter(is_new).collect(),
            ..Manifest::default()
        };
        if manifest.packs.is_empty() {
            return Ok(Vec::new());
        }
        let batch = self.begin(replica, &Frontier::default())?;
        match self.write_batch(replica, batch, manifest) {
            Err(SpaceError::ReadOnly | SpaceError::Write(WriteError::Withdrawn)) => Ok(Vec::new()),
            result => result,
        }
    }
}
