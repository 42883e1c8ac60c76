//! The causally closed op set, and the algebra of its versions (hub §3.1–3.3, §4.3).

use std::collections::{BTreeMap, BTreeSet};

use crate::graph::Graph;
use crate::{Fold, Frontier, Op, OpId, Rejection, ReplicaId, Tree};

/// A version names an op that the history lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the version includes op {0}, which has not been received; sync first")]
pub struct MissingOp(pub OpId);

/// A grow-only, causally closed set of ops. To persist it, store [`ops`](Self::ops) and insert them
/// again.
#[derive(Clone, Debug, Default)]
pub struct History {
    ops: Vec<Op>,
    /// The position of the first op of each run. A run's ops are adjacent, and have one replica and
    /// consecutive counters.
    runs: BTreeMap<(ReplicaId, u64), usize>,
    graph: Graph,
    heads: BTreeSet<OpId>,
}

impl History {
    /// The empty history.
    pub fn new() -> Self {
        Self::default()
    }

    /// Allocates room for `additional` more ops.
    pub fn reserve(&mut self, additional: usize) {
        self.ops.reserve(additional);
    }

    /// Adds an op whose dependencies are all present. Returns `false` for a duplicate. An error
    /// leaves the history unchanged.
    pub fn insert(&mut self, op: Op) -> Result<bool, Rejection> {
        match self.get(op.id) {
            Some(known) if *known == op => return Ok(false),
            Some(_) => return Err(Rejection::Equivocation),
            None => op.check()?,
        }
        let deps = self.resolve(&op.deps);
        let deps = deps.map_err(|MissingOp(dep)| Rejection::MissingDependency { dep })?;
        self.graph.push(&deps);
        self.heads.insert(op.id);
        for dep in op.deps.iter() {
            self.heads.remove(dep);
        }
        let OpId { counter, replica } = op.id;
        let previous = counter.checked_sub(1).map(|at| OpId::new(at, replica));
        if self.ops.last().is_none_or(|last| Some(last.id) != previous) {
            self.runs.insert((replica, counter), self.ops.len());
        }
        self.ops.push(op);
        Ok(true)
    }

    /// All ops in insertion order, in which every op follows its dependencies.
    pub fn ops(&self) -> &[Op] {
        &self.ops
    }

    /// The op with this id.
    pub fn get(&self, id: OpId) -> Option<&Op> {
        self.position(id).map(|at| &self.ops[at])
    }

    /// Whether the history has this op.
    pub fn contains(&self, id: OpId) -> bool {
        self.position(id).is_some()
    }

    /// Whether the history has every op of `version`.
    pub fn has_version(&self, version: &Frontier) -> bool {
        version.iter().all(|&id| self.contains(id))
    }

    /// The version that consists of all ops.
    pub fn frontier(&self) -> Frontier {
        self.heads.iter().copied().collect()
    }

    /// The greatest counter of any op, or 0.
    pub fn max_counter(&self) -> u64 {
        self.heads.last().map_or(0, |id| id.counter)
    }

    /// Whether `later` depends on `earlier`, directly or not. False if either is unknown.
    pub fn precedes(&self, earlier: OpId, later: OpId) -> bool {
        earlier < later
            && self
                .position(later)
                .zip(self.position(earlier))
                .is_some_and(|(later, earlier)| self.graph.reaches(later, earlier))
    }

    /// The canonical frontier of the smallest version that contains `ops`.
    pub fn canonical(&self, ops: &[OpId]) -> Result<Frontier, MissingOp> {
        Ok(self.maximal(self.resolve(ops)?))
    }

    /// The union of two versions.
    pub fn merge(&self, a: &Frontier, b: &Frontier) -> Result<Frontier, MissingOp> {
        self.canonical(&[&a[..], &b[..]].concat())
    }

    /// The intersection of two versions: their greatest common ancestor.
    pub fn meet(&self, a: &Frontier, b: &Frontier) -> Result<Frontier, MissingOp> {
        let [_, boundary] = self.graph.difference(self.resolve(a)?, self.resolve(b)?);
        Ok(self.maximal(boundary))
    }

    /// Whether `version` contains every op of `other`.
    pub fn includes(&self, version: &Frontier, other: &Frontier) -> Result<bool, MissingOp> {
        let mut closure = self.graph.closure(self.resolve(version)?);
        let other = self.resolve(other)?;
        Ok(other.into_iter().all(|op| closure.contains(op)))
    }

    /// The ops of `version`, sorted by id.
    pub fn closure(&self, version: &Frontier) -> Result<Vec<&Op>, MissingOp> {
        self.difference(version, &Frontier::default())
    }

    /// The ops of `version` that are not in `base`, sorted by id. The cost depends on their number,
    /// not on the size of the history.
    pub fn difference(&self, version: &Frontier, base: &Frontier) -> Result<Vec<&Op>, MissingOp> {
        let [outside, _] = self
            .graph
            .difference(self.resolve(version)?, self.resolve(base)?);
        let mut ops: Vec<_> = outside.into_iter().rev().map(|at| &self.ops[at]).collect();
        // The stable sort is linear on the long sorted runs of insertion order.
        ops.sort_by_key(|op| op.id);
        Ok(ops)
    }

    /// The state and conflicts of `version`, folded from the start. To follow a changing version,
    /// keep a [`Fold`].
    pub fn tree(&self, version: &Frontier) -> Result<Tree, MissingOp> {
        let mut fold = Fold::new();
        fold.update(self, version)?;
        Ok(fold.into_tree(self))
    }

    fn position(&self, id: OpId) -> Option<usize> {
        let mut runs = self.runs.range((id.replica, 0)..=(id.replica, id.counter));
        let (&(_, first), &start) = runs.next_back()?;
        let at = start.checked_add(usize::try_from(id.counter - first).ok()?)?;
        (self.ops.get(at)?.id == id).then_some(at)
    }

    fn resolve(&self, ids: &[OpId]) -> Result<Vec<usize>, MissingOp> {
        let positions = ids.iter().map(|&id| self.position(id).ok_or(MissingOp(id)));
        positions.collect()
    }

    fn maximal(&self, ops: Vec<usize>) -> Frontier {
        let maximal = self.graph.maximal(ops);
        maximal.into_iter().map(|at| self.ops[at].id).collect()
    }
}
