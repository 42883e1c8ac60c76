//! Decodes, checks and applies new records. Derives the folder's latest version (*head*) from the
//! verdicts of those records.
//!
//! Whether a batch is valid depends only on the set of records, so all members agree on it. A
//! withdrawn batch is applied only if something depends on it, so that a removed member's batches
//! stop costing memory and time.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use hub_core::{History, Labels, Op, OpId, ReplicaId};
use minca_access::history::Verdict;
use minca_client::advanced::replica::Replica;
use minca_client::advanced::sync::gatekeeper::author_account;
use minca_record::did::Did;
use minca_record::files::file_refs;
use minca_record::version::Version;

use super::format::{
    COLLECTION, Label, Manifest, Record, checkpoint_author, decode, derive_replica_id,
    provisional_id,
};
use super::pack::{BlobIndex, Pack};
use super::{Batch, Defect, MissingInput, RecordId, SpaceError, Store, WaitingBatch, Warning};

/// The rough cost of decoding one record, where replaying one file operation costs 1. The value
/// only affects how soon the cache of the decoded history is saved.
const WORK_PER_RECORD: u64 = 32;

/// A batch of changes that is decoded but not applied yet. It has passed every check except those
/// that involve its dependencies.
pub(super) struct PendingBatch {
    replica: ReplicaId,
    parts: Vec<RecordId>,
    manifest: Manifest,
    ops: Vec<Op>,
    is_standing: bool,
}

/// The batches that cannot be applied yet.
type BlockedBatches = BTreeMap<RecordId, MissingInput>;

impl Store {
    /// Applies the records that have arrived. Updates the folder's latest version, the published
    /// checkpoints and refs, and the warnings. This needs no file contents to be downloaded.
    ///
    /// # Errors
    /// [`SpaceError::InvalidBatch`] if the history rejects a file operation that has passed
    /// validation. An invalid record causes a warning and not an error. After
    /// [`SpaceError::Database`], open the store again.
    pub fn refresh(&mut self, replica: &Replica) -> Result<(), SpaceError> {
        self.recheck_verdicts(replica);
        let mut blocked = BlockedBatches::new();
        self.decode_new_records(replica, &mut blocked);
        self.load_needed(replica);
        let applied = self.apply_pending(replica, &mut blocked);
        // A record that could not be read must not count as withdrawn, now or in a snapshot.
        let applied = replica.store().checked(applied);
        let applied = applied.inspect_err(|_| self.unsaved_work = 0)?.into_inner();
        // Update the folder's latest version even after an error, so that it matches the batches
        // that were applied before the error.
        self.update_head();
        self.update_reports(replica, &blocked);
        applied
    }

    fn decode_new_records(&mut self, replica: &Replica, blocked: &mut BlockedBatches) {
        for id in replica
            .store()
            .ids_in(COLLECTION)
            .into_iter()
            .map(RecordId::from)
        {
            if self.is_settled(&id)
                || self.pending.contains_key(&id)
                || self.state.skipped.contains_key(&id)
            {
                continue;
            }
            let Some(version) = replica
                .store()
                .get(&id.version())
                .filter(|version| version.seq() == 0)
            else {
                continue;
            };
            if self.unknown.contains(&id) {
                blocked.insert(id, MissingInput::Upgrade);
                continue;
            }

            let result = match Record::load(replica, id) {
                Ok(None) => {
                    blocked.insert(id, MissingInput::Key);
                    continue;
                }
                Ok(Some(Record { parts: None, .. })) => {
                    self.state.parts.insert(id);
                    self.add_unsaved_work(WORK_PER_RECORD);
                    continue;
                }
                Ok(Some(record)) => assemble(replica, &version, record),
                Err(defect) => Err(defect),
            };

            match result {
                Ok(Some(batch)) if batch.is_standing || is_from_account(replica, id) => {
                    self.pending.insert(id, batch);
                }
                Ok(Some(batch)) => {
                    let has_content = !batch.ops.is_empty() || batch.manifest.label.is_some();
                    self.state.skipped.insert(id, has_content);
                    self.state.by_replica.entry(batch.replica).or_insert(id);
                    self.add_unsaved_work(WORK_PER_RECORD + batch.ops.len() as u64);
                }
                Ok(None) => drop(blocked.insert(id, MissingInput::Part)),
                Err(Defect::UnknownFormat) => {
                    self.unknown.insert(id);
                    blocked.insert(id, MissingInput::Upgrade);
                }
                Err(defect) => self.exclude(id, defect),
            }
        }
    }

    /// Returns the batches that must be applied even if they are withdrawn: those in
    /// `self.retained`, and the direct dependencies of the batches in `self.pending`.
    fn required_batches(&self) -> Vec<RecordId> {
        let retained = self
            .retained
            .iter()
            .filter_map(|id| self.state.by_replica.get(id));
        let deps = self.pending.values().flat_map(|batch| &batch.manifest.deps);
        retained.chain(deps).copied().collect()
    }

    /// Decodes the withdrawn batches that were skipped earlier, but that the working directory or
    /// another batch now needs. Adds them to `self.pending`.
    fn load_needed(&mut self, replica: &Replica) {
        let mut queue = self.required_batches();
        while let Some(id) = queue.pop() {
            if self.state.skipped.remove(&id).is_some()
                && let Some(version) = replica.store().get(&id.version())
                && let Ok(Some(record)) = Record::load(replica, id)
                && let Ok(Some(candidate)) = assemble(replica, &version, record)
            {
                queue.extend(&candidate.manifest.deps);
                self.pending.insert(id, candidate);
            }
        }
    }

    /// Returns whether the history has a withdrawn batch from another account that neither the
    /// working directory nor any needed batch refers to.
    pub(super) fn has_unneeded_batches(&self, replica: &Replica) -> bool {
        let batches = &self.state.batches;
        let withdrawn = || {
            batches
                .values()
                .filter(|batch| !batch.is_in_head)
                .map(Batch::id)
        };
        let mut roots = self.required_batches();
        roots.extend(withdrawn().filter(|id| is_from_account(replica, *id)));
        let needed = closure(roots, |id| batches.get(id).map_or(&[], |batch| &batch.deps));
        withdrawn().any(|id| !needed.contains(&id))
    }

    fn is_settled(&self, id: &RecordId) -> bool {
        let state = &self.state;
        state.batches.contains_key(id)
            || state.parts.contains(id)
            || state.excluded.contains_key(id)
    }

    fn exclude(&mut self, id: RecordId, defect: Defect) {
        self.state.excluded.insert(id, defect);
    }

    /// Forgets the applied and pending batches, so that they are decoded again.
    pub(super) fn discard_batches(&mut self) {
        self.state.batches.clear();
        self.state.index = BlobIndex::default();
        self.history = History::new();
        self.pending.clear();
    }

    fn recheck_verdicts(&mut self, replica: &Replica) {
        // Listing the access changes takes time for each member.
        let inputs = replica.gatekeeper().verdict_inputs();
        if self.verdict_inputs.replace(inputs) == Some(inputs) {
            return;
        }

        // Compare the ids of all access changes with those at the last check. The heads of the
        // access history are not enough, because they omit revocations and fork proofs.
        let gatekeeper = replica.gatekeeper();
        let digest = gatekeeper.withdrawal_inputs();
        let changes = gatekeeper.history().ids();
        let ids = changes.into_iter().chain([digest]).map(RecordId::from);
        let access = (ids.collect(), replica.space().space_keys().count());
        if access == self.state.access {
            return;
        }
        let (earlier_ids, _) = std::mem::replace(&mut self.state.access, access);

        // A batch that stands keeps standing if the history has only grown, and the digest is the
        // same. A snapshot from before the digest was saved lacks it.
        let ids: HashSet<&RecordId> = self.state.access.0.iter().collect();
        let is_gain = earlier_ids.last() == Some(&digest.into())
            && earlier_ids.iter().all(|id| ids.contains(id));

        let mut judged = self.state.skipped.len();
        for batch in self.state.batches.values_mut() {
            if !(is_gain && batch.is_standing) {
                batch.is_standing = is_standing(replica, batch.id);
                judged += 1;
            }
        }
        self.pending.clear();
        self.state
            .skipped
            .retain(|id, _| !is_standing(replica, *id));
        self.add_unsaved_work(judged as u64 * WORK_PER_RECORD);
    }

    /// Applies or excludes the pending batches in dependency order. Batches that still lack a
    /// dependency are added to `blocked`.
    fn apply_pending(
        &mut self,
        replica: &Replica,
        blocked: &mut BlockedBatches,
    ) -> Result<(), SpaceError> {
        // Each batch is queued with the number of its leading dependencies that are known to be
        // applied or excluded, so that those are not checked again.
        let mut queue: Vec<(RecordId, usize)> = self.pending.keys().map(|id| (*id, 0)).collect();
        let mut dependents: HashMap<RecordId, Vec<(RecordId, usize)>> = HashMap::new();

        while let Some((id, settled)) = queue.pop() {
            let candidate = &self.pending[&id];
            let mut deps = candidate.manifest.deps.iter().enumerate().skip(settled);
            if let Some((settled, dep)) = deps.find(|(_, dep)| !self.is_settled(dep)) {
                dependents.entry(*dep).or_default().push((id, settled));
                blocked.insert(id, MissingInput::Dependency);
                continue;
            }

            match self.check_deps(&candidate.manifest) {
                Ok(()) => self.apply(replica, id)?,
                Err(defect) => {
                    self.pending.remove(&id);
                    self.exclude(id, defect);
                }
            }
            blocked.remove(&id);
            queue.extend(dependents.remove(&id).into_iter().flatten());
        }
        Ok(())
    }

    /// Checks that no dependency of a batch is excluded, and that the batch refers only to ops of
    /// its declared dependencies. Every dependency must already be applied or excluded.
    fn check_deps(&self, manifest: &Manifest) -> Result<(), Defect> {
        let deps = &manifest.deps;
        if deps.iter().any(|dep| self.state.excluded.contains_key(dep)) {
            return Err(Defect::ExcludedDependency);
        }
        let batches = deps.iter().filter_map(|dep| self.state.batches.get(dep));
        let declared: HashSet<_> = batches.map(Batch::replica).collect();
        let is_declared = |op: &OpId| declared.contains(&op.replica) && self.history.contains(*op);
        let target = manifest.label.iter().flat_map(Label::target);
        if manifest.base.iter().chain(target).all(is_declared) {
            Ok(())
        } else {
            Err(Defect::UndeclaredDependency)
        }
    }

    fn apply(&mut self, replica: &Replica, id: RecordId) -> Result<(), Defect> {
        let Some(candidate) = self.pending.remove(&id) else {
            return Ok(());
        };
        let PendingBatch { manifest, ops, .. } = candidate;

        let files = manifest.packs.iter().copied().map(Pack::File);
        let packs = files.chain([Pack::Inline(id)]).collect();
        let version = replica.store().get(&id.version());
        let blocks = manifest.blobs.iter().map(|(_, blocks)| blocks.len() as u64);
        self.add_unsaved_work(blocks.sum());
        self.state.index.extend(packs, manifest.blobs);

        let batch = Batch {
            id,
            parts: candidate.parts,
            replica: candidate.replica,
            author: author(replica, id),
            unix_seconds: version.map_or(0, |version| version.item().0),
            deps: manifest.deps,
            base: manifest.base,
            last_op: ops.last().map(|op| op.id),
            op_count: ops.len(),
            packs: manifest.packs,
            label: manifest.label,
            is_standing: candidate.is_standing,
            is_in_head: false,
        };
        self.add_unsaved_work(WORK_PER_RECORD + ops.len() as u64);

        self.history.reserve(ops.len());
        for op in ops {
            // This insertion should not fail, because `decode_ops` and `check_deps` have ruled out
            // every reason for which the history rejects an operation.
            self.history.insert(op).map_err(|_| Defect::Malformed)?;
        }

        self.state.by_replica.insert(batch.replica, id);
        self.state.batches.insert(id, batch);
        Ok(())
    }

    fn update_head(&mut self) {
        let batches = &mut self.state.batches;
        let standing = batches.values().filter(|batch| batch.is_standing);
        let in_head = closure(standing.map(Batch::id).collect(), |id| {
            batches.get(id).map_or(&[], |batch| &batch.deps)
        });

        let mut last_ops = Vec::new();
        let mut bases = HashSet::<OpId>::new();
        self.labels = Labels::default();
        for batch in batches.values_mut() {
            batch.is_in_head = in_head.contains(&batch.id);
            if !batch.is_in_head {
                continue;
            }
            last_ops.extend(batch.last_op);
            bases.extend(batch.base.iter());
            match batch.label.clone() {
                Some(Label::Checkpoint(mut checkpoint)) => {
                    // Overwrite the stated author with the batch's author, because the publisher
                    // could name anyone.
                    checkpoint.author = checkpoint_author(&batch.author);
                    self.labels.receive_checkpoint(checkpoint);
                }
                Some(Label::Move(record)) => self.labels.receive_move(record, &batch.author),
                None => {}
            }
        }

        // The folder's latest version consists of each batch's last operation, unless another batch
        // builds on that operation. Checking the batches' bases is enough, because only a batch's
        // first operation can depend on another batch.
        last_ops.retain(|op| !bases.contains(op));
        self.head = last_ops.into();
    }

    fn update_reports(&mut self, replica: &Replica, blocked: &BlockedBatches) {
        let excluded = self
            .state
            .excluded
            .iter()
            .filter(|(id, _)| is_standing(replica, **id));
        let excluded = excluded.map(|(&record, &defect)| Warning::Excluded {
            record,
            author: author(replica, record),
            defect,
        });
        let applied = self.state.batches.values();
        let applied = applied.filter(|batch| !batch.is_in_head && batch.has_content());
        let skipped = self.state.skipped.iter();
        let skipped = skipped.filter_map(|(id, has_content)| has_content.then_some(*id));
        let mut withdrawn: BTreeMap<String, usize> = BTreeMap::new();
        for id in applied.map(Batch::id).chain(skipped) {
            *withdrawn.entry(author(replica, id)).or_default() += 1;
        }
        let withdrawn = withdrawn.into_iter();
        let withdrawn = withdrawn.map(|(author, batches)| Warning::Withdrawn { author, batches });
        self.warnings = excluded.chain(withdrawn).collect();

        // Wait only for batches whose authors still have access. A hostile member could write a
        // batch that never becomes complete. That batch still stands after the member's removal if
        // the remover had seen it. Waiting for it would then make every later sync fail.
        let standing = blocked.keys().filter(|id| is_standing(replica, **id));
        let awaited = standing.filter(|id| has_access(replica, **id));
        let needed = closure(awaited.copied().collect(), |id| {
            let candidate = self.pending.get(id);
            candidate.map_or(&[], |candidate| &candidate.manifest.deps)
        });
        self.waiting.clear();
        for (&record, &missing) in blocked {
            let waiting = || WaitingBatch {
                record,
                author: author(replica, record),
                missing,
            };
            if needed.contains(&record) {
                self.waiting.push(waiting());
            } else if is_standing(replica, record) {
                self.warnings.push(Warning::Abandoned(waiting()));
            }
        }
    }
}

/// Joins the records that store one batch, and validates the batch. `last` is the batch's last
/// record, and `record` is its decoded body. Returns `None` if an earlier record is missing or
/// cannot be decrypted yet.
fn assemble(
    replica: &Replica,
    last: &Version,
    record: Record,
) -> Result<Option<PendingBatch>, Defect> {
    let parts = record.parts.unwrap_or_default();
    let mut chunks = vec![record.data];
    let mut attached: BTreeSet<_> = file_refs(last).into_iter().collect();
    for (id, distance) in parts.iter().rev().zip(1..) {
        let version = replica.store().get(&id.version());
        let Some((version, part)) = version.zip(Record::load(replica, *id)?) else {
            return Ok(None);
        };
        // Require that the batch's earlier records directly precede its last record in the signer's
        // line. Otherwise a small record could list the same large records many times, or share
        // them with other batches, and use unbounded memory.
        if version.author() != last.author()
            || part.parts.is_some()
            || last.log().n.checked_sub(distance) != Some(version.log().n)
        {
            return Err(Defect::Malformed);
        }
        chunks.push(part.data);
        attached.extend(file_refs(&version));
    }

    chunks.reverse();
    let data = chunks.concat();
    drop(chunks);
    let mut manifest: Manifest = decode(&data)?;

    let provisional = provisional_id(last.author().as_str().unwrap_or_default(), &record.salt);
    let replica_id = derive_replica_id(provisional, &data, &record.inline);
    manifest.resolve(provisional, replica_id);

    let ops = manifest.decode_ops(replica_id)?;
    manifest.check_blocks(record.inline.len())?;
    if !manifest
        .packs
        .iter()
        .all(|pack| attached.contains(&pack.reference()))
    {
        return Err(Defect::UnattachedPack);
    }
    if matches!(&manifest.label, Some(Label::Move(record)) if record.stamp.replica != replica_id) {
        return Err(Defect::ForeignReplicaId);
    }

    Ok(Some(PendingBatch {
        replica: replica_id,
        parts,
        manifest,
        ops,
        is_standing: is_standing(replica, last.id().into()),
    }))
}

/// Returns `roots` and everything that they depend on.
fn closure<'a>(
    mut roots: Vec<RecordId>,
    deps: impl Fn(&RecordId) -> &'a [RecordId],
) -> HashSet<RecordId> {
    let mut reached = HashSet::new();
    while let Some(id) = roots.pop() {
        if reached.insert(id) {
            roots.extend(deps(&id));
        }
    }
    reached
}

fn author(replica: &Replica, id: RecordId) -> String {
    let version = replica.store().get(&id.version());
    let account = version.as_deref().and_then(author_account);
    account.map(|did| did.to_string()).unwrap_or_default()
}

/// Returns whether any device of this account wrote a record.
pub(super) fn is_from_account(replica: &Replica, id: RecordId) -> bool {
    let version = replica.store().get(&id.version());
    version.as_deref().and_then(author_account) == Some(replica.device().account().did())
}

/// Returns whether a record's author is still a member, and the key that signed it is not revoked.
fn has_access(replica: &Replica, id: RecordId) -> bool {
    let Some(version) = replica.store().get(&id.version()) else {
        return false;
    };
    let key = version
        .author()
        .as_str()
        .and_then(|key| Did::parse(key).ok());
    key.zip(author_account(&version))
        .is_some_and(|(key, account)| {
            let mut history = replica.gatekeeper().history();
            history.is_member(&account) && history.revoked(&key, &account).is_empty()
        })
}

/// Returns whether a record was signed by this device or by a copy of it, which has the same key.
pub(super) fn is_signed_with_own_key(replica: &Replica, id: RecordId) -> bool {
    let store = replica.store();
    let version = store.get(&id.version());
    version.is_some_and(|version| store.lines().has_own_version_by(version.author()))
}

pub(super) fn is_standing(replica: &Replica, id: RecordId) -> bool {
    let gatekeeper = replica.gatekeeper();
    let store = replica.store();
    let version = store.get(&id.version());
    version.is_some_and(|version| gatekeeper.verdict(&version, store) == Verdict::Stands)
}
