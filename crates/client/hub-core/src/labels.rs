//! Checkpoints and refs: private until published, and never part of a version (hub §3.4, §3.8,
//! §4.6, §4.11).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::op::next_counter;
use crate::{Frontier, History, MAX_COUNTER_GAP, MissingOp, OpId, ReplicaId};

const PUBLISHED_PREFIX: &str = "published/";

/// The Lamport timestamp and author of a ref move.
pub type Stamp = OpId;

/// An immutable label on a version. The whole record is its identity.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Checkpoint {
    pub message: String,
    pub frontier: Frontier,
    pub author: ReplicaId,
    pub note: Option<String>,
}

/// Whether a checkpoint is replicated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Visibility {
    Private,
    Published,
}

/// An immutable record that creates, moves or deletes a published ref.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RefMove {
    /// The name, without the prefix `published/`.
    pub name: String,
    /// `None` deletes the ref.
    pub target: Option<Frontier>,
    pub stamp: Stamp,
    /// The heads that the author knew.
    pub supersedes: Vec<Stamp>,
}

/// The reason why a received ref move is ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum RefRejection {
    #[error("the ref's name is empty")]
    EmptyName,
    #[error("the move's stamp is before, or too far after, the moves that it supersedes")]
    InvalidStamp,
    #[error("the move is not a fast-forward")]
    NotFastForward,
    #[error("a different move has the same stamp")]
    Equivocation,
}

/// A local warning about a rejected ref move.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefWarning {
    /// The sender.
    pub peer: String,
    pub record: RefMove,
    pub reason: RefRejection,
}

/// The reason why a label was not changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LabelError {
    #[error(transparent)]
    Missing(#[from] MissingOp),
    #[error("a ref's name must not be empty or start with `published/`")]
    InvalidName,
    #[error("no such ref")]
    UnknownRef,
    #[error("a published ref can only move forward; choose a version that includes all its heads")]
    NotFastForward,
}

/// The labels that never leave this replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrivateLabels {
    /// The checkpoints created here, in order, including those published since.
    checkpoints: Vec<Checkpoint>,
    refs: BTreeMap<String, Frontier>,
}

impl PrivateLabels {
    /// The versions of the checkpoints and refs.
    pub fn versions(&self) -> impl Iterator<Item = &Frontier> {
        let checkpoints = self.checkpoints.iter();
        checkpoints.map(|c| &c.frontier).chain(self.refs.values())
    }
}

/// The state of a published ref, derived from its moves.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PublishedRef {
    /// The valid moves that no valid move supersedes, sorted by stamp.
    pub heads: Vec<RefMove>,
    /// The moves that wait for ops or for other moves.
    pub pending: Vec<Stamp>,
    /// The rejected moves.
    pub warnings: Vec<RefWarning>,
    /// The ops that the next target must include.
    required: Frontier,
}

impl PublishedRef {
    /// The target of the greatest head, or `None` if the ref is deleted or was never created.
    pub fn value(&self) -> Option<&Frontier> {
        self.heads.last()?.target.as_ref()
    }

    /// Whether the heads form a `ref-move` conflict.
    pub fn is_conflicted(&self) -> bool {
        self.heads.len() > 1
    }
}

/// One replica's checkpoints and refs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Labels {
    private: PrivateLabels,
    checkpoints: BTreeSet<Checkpoint>,
    /// The moves of each published ref, with the peer that first sent each.
    moves: BTreeMap<String, BTreeMap<RefMove, String>>,
}

impl Labels {
    /// The part to persist locally.
    pub fn private(&self) -> &PrivateLabels {
        &self.private
    }

    /// Replaces the private part, for example after reading it from disk.
    pub fn set_private(&mut self, private: PrivateLabels) {
        self.private = private;
    }

    /// Adds a private checkpoint, and returns it with its frontier in canonical form.
    pub fn add_checkpoint(
        &mut self,
        history: &History,
        mut checkpoint: Checkpoint,
    ) -> Result<Checkpoint, LabelError> {
        checkpoint.frontier = history.canonical(&checkpoint.frontier)?;
        if !self.private.checkpoints.contains(&checkpoint) {
            self.private.checkpoints.push(checkpoint.clone());
        }
        Ok(checkpoint)
    }

    /// Publishes a checkpoint for good. Returns `false` if it was already published.
    pub fn publish_checkpoint(
        &mut self,
        history: &History,
        checkpoint: &Checkpoint,
    ) -> Result<bool, LabelError> {
        history.canonical(&checkpoint.frontier)?;
        Ok(self.checkpoints.insert(checkpoint.clone()))
    }

    /// Adds a published checkpoint. It is pending until the history has its version.
    pub fn receive_checkpoint(&mut self, checkpoint: Checkpoint) {
        self.checkpoints.insert(checkpoint);
    }

    /// The checkpoints that are not pending: the published ones, then the private ones.
    pub fn checkpoints(&self, history: &History) -> Vec<(&Checkpoint, Visibility)> {
        let published = self.checkpoints.iter().map(|c| (c, Visibility::Published));
        let private = self
            .private
            .checkpoints
            .iter()
            .filter(|checkpoint| !self.checkpoints.contains(checkpoint))
            .map(|checkpoint| (checkpoint, Visibility::Private));
        published
            .chain(private)
            .filter(|(checkpoint, _)| history.has_version(&checkpoint.frontier))
            .collect()
    }

    /// The local refs by name.
    pub fn local_refs(&self) -> &BTreeMap<String, Frontier> {
        &self.private.refs
    }

    /// Creates a local ref or moves it to any version.
    pub fn set_local_ref(
        &mut self,
        history: &History,
        name: &str,
        target: &Frontier,
    ) -> Result<(), LabelError> {
        check_name(name)?;
        let target = history.canonical(target)?;
        self.private.refs.insert(name.to_owned(), target);
        Ok(())
    }

    /// Deletes a local ref.
    pub fn delete_local_ref(&mut self, name: &str) -> Result<(), LabelError> {
        let removed = self.private.refs.remove(name);
        removed.map(drop).ok_or(LabelError::UnknownRef)
    }

    /// Creates, fast-forwards or (without a target) deletes a published ref. Returns the record to
    /// replicate, which has already been added here.
    pub fn move_published_ref(
        &mut self,
        history: &History,
        name: &str,
        target: Option<&Frontier>,
        author: ReplicaId,
    ) -> Result<RefMove, LabelError> {
        check_name(name)?;
        let current = self.published_ref(history, name);
        let target = target.map(|ops| history.canonical(ops)).transpose()?;
        match &target {
            Some(target) if !history.includes(target, &current.required)? => {
                return Err(LabelError::NotFastForward);
            }
            None if current.heads.is_empty() => return Err(LabelError::UnknownRef),
            _ => {}
        }
        let supersedes: Vec<_> = current.heads.iter().map(|head| head.stamp).collect();
        let known = self.moves().map(|known| known.stamp.counter);
        let floor = known.fold(history.max_counter(), u64::max);
        let counter = next_counter(base_counter(target.as_ref(), &supersedes), floor);
        let record = RefMove {
            name: name.to_owned(),
            target,
            stamp: Stamp::new(counter, author),
            supersedes,
        };
        self.receive_move(record.clone(), &author.to_string());
        Ok(record)
    }

    /// Adds a move of a published ref. It is validated whenever the ref is read.
    pub fn receive_move(&mut self, record: RefMove, peer: &str) {
        let moves = self.moves.entry(record.name.clone()).or_default();
        moves.entry(record).or_insert_with(|| peer.to_owned());
    }

    /// All known moves of published refs, including pending and rejected ones.
    pub fn moves(&self) -> impl Iterator<Item = &RefMove> {
        self.moves.values().flat_map(BTreeMap::keys)
    }

    /// Every published ref by name, including deleted ones.
    pub fn published_refs(&self, history: &History) -> BTreeMap<&str, PublishedRef> {
        let names = self.moves.keys().map(String::as_str);
        names
            .map(|name| (name, self.published_ref(history, name)))
            .collect()
    }

    /// The state of the published ref `name`. It does not depend on the order of arrival.
    pub fn published_ref(&self, history: &History, name: &str) -> PublishedRef {
        let mut records: Vec<_> = self.moves.get(name).into_iter().flatten().collect();
        records.sort_by_key(|(record, _)| record.stamp);
        let mut state = PublishedRef::default();
        let mut last_values = LastValues::new();
        let mut heads = BTreeMap::new();
        for (record, peer) in records {
            let stamp = record.stamp;
            match validate(history, record, &last_values) {
                Ok(true) => {
                    let inherited = || last_values.get(record.supersedes.iter().max()?).copied()?;
                    let value = record.target.as_ref().or_else(inherited);
                    last_values.insert(stamp, value);
                    for superseded in &record.supersedes {
                        heads.remove(superseded);
                    }
                    heads.insert(stamp, record);
                }
                Ok(false) => state.pending.push(stamp),
                Err(reason) => state.warnings.push(RefWarning {
                    peer: peer.clone(),
                    record: record.clone(),
                    reason,
                }),
            }
        }
        state.required = required_ops(heads.keys(), &last_values);
        state.heads = heads.into_values().cloned().collect();
        state
    }

    /// The target of `name`: a local ref, or else a published one. `published/NAME` always means
    /// the published ref.
    pub fn resolve_ref(&self, history: &History, name: &str) -> Option<Frontier> {
        self.private.refs.get(name).cloned().or_else(|| {
            let name = name.strip_prefix(PUBLISHED_PREFIX).unwrap_or(name);
            self.published_ref(history, name).value().cloned()
        })
    }
}

/// For each valid move, its target, or the target before it if it is a delete.
type LastValues<'a> = BTreeMap<Stamp, Option<&'a Frontier>>;

fn check_name(name: &str) -> Result<(), LabelError> {
    if name.is_empty() || name.starts_with(PUBLISHED_PREFIX) {
        return Err(LabelError::InvalidName);
    }
    Ok(())
}

/// The greatest counter that a move refers to, from which its own is limited like an op's.
fn base_counter(target: Option<&Frontier>, supersedes: &[Stamp]) -> u64 {
    let counters = supersedes.iter().map(|stamp| stamp.counter);
    counters.fold(target.map_or(0, Frontier::max_counter), u64::max)
}

fn required_ops<'a>(moves: impl Iterator<Item = &'a Stamp>, values: &LastValues) -> Frontier {
    let targets = moves.filter_map(|stamp| *values.get(stamp)?);
    targets.flat_map(|target| target.iter().copied()).collect()
}

/// Whether a move is valid (`true`) or pending (`false`), given the valid moves before it.
fn validate(history: &History, record: &RefMove, valid: &LastValues) -> Result<bool, RefRejection> {
    let RefMove {
        name,
        target,
        stamp,
        supersedes,
    } = record;
    if name.is_empty() {
        return Err(RefRejection::EmptyName);
    }
    let gap = stamp
        .counter
        .saturating_sub(base_counter(target.as_ref(), supersedes));
    if gap > MAX_COUNTER_GAP || supersedes.iter().any(|superseded| superseded >= stamp) {
        return Err(RefRejection::InvalidStamp);
    }
    if valid.contains_key(stamp) {
        return Err(RefRejection::Equivocation);
    }
    if !supersedes.iter().all(|stamp| valid.contains_key(stamp)) {
        return Ok(false);
    }
    let Some(target) = target else {
        return Ok(true);
    };
    match history.includes(target, &required_ops(supersedes.iter(), valid)) {
        Ok(true) => Ok(true),
        Ok(false) => Err(RefRejection::NotFastForward),
        Err(MissingOp(_)) => Ok(false),
    }
}
